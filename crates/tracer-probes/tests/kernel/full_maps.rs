//! Tests that full maps of the scope and of the drops lose no failure, and add none from outside of the scope.

use std::net::{Ipv4Addr, TcpStream};

use aya::Pod;
use aya::maps::lpm_trie::Key;
use aya::maps::{Array, HashMap, LpmTrie, Map, MapData};

use crate::harness::{Namespace, Trace, isolated_trace};
use crate::socket_map::open_maps;

fn to_trie(map: MapData) -> LpmTrie<MapData, [u8; 16], u8> {
    Map::LpmTrie(map).try_into().expect("the map's sizes")
}

/// Opens a map of the probes whose scope begins at this address. Other tests of this process have maps of the same name.
fn open_own_map(network: [u8; 4], name: &str) -> MapData {
    let network = Ipv4Addr::from(network).to_ipv6_mapped().octets();
    let read_id = |map: &MapData| map.info().expect("a map").id();
    let scope = open_maps("SCOPE").into_iter().find_map(|map| {
        let (id, trie) = (read_id(&map), to_trie(map));
        trie.keys().take(8).flatten().any(|key| key.data() == network).then_some(id)
    });
    let scope = scope.expect("probes with this scope");
    let used = aya::programs::loaded_programs().filter_map(|program| program.ok()?.map_ids().ok()?);
    let own: Vec<u32> = used.filter(|ids| ids.contains(&scope)).flatten().collect();
    open_maps(name).into_iter().find(|map| own.contains(&read_id(map))).expect("a map with this name")
}

/// Adds more entries to an LRU map than it has room for.
pub(crate) fn fill_lru_map<K: Pod, V: Pod>(
    network: [u8; 4],
    name: &str,
    to_key: fn(u32) -> K,
    value: V,
) -> HashMap<MapData, K, V> {
    let map = open_own_map(network, name);
    let size = map.info().expect("a map").max_entries();
    let mut map: HashMap<MapData, K, V> = Map::HashMap(map).try_into().expect("the map's sizes");
    for number in 0..=size {
        map.insert(&to_key(number), &value, 0).expect("an eviction");
    }
    map
}

/// Sets each slot of an array to its shifted index, and adds these bits.
fn fill_array(network: [u8; 4], name: &str, shift: u32, bits: u64) {
    let mut map: Array<MapData, u64> = Map::Array(open_own_map(network, name)).try_into().expect("the map's sizes");
    for slot in 0..map.len() {
        map.set(slot, &((u64::from(slot) << shift) | bits), 0).expect("a slot");
    }
}

/// Makes a refused connect to `127.8.<net>.1` for each net, the last of which must be traced. Asserts that only this one has a
/// failure and a drop.
async fn assert_only_last_is_reported(namespace: &Namespace, trace: &mut Trace, nets: &[u8]) {
    trace.events.clear();
    trace.dropped.clear();
    for &net in nets {
        namespace
            .run(move || TcpStream::connect((Ipv4Addr::new(127, 8, net, 1), u16::from(net))).expect_err("no listener"));
    }
    trace.wait_for_ends(0, 1).await;
    trace.drain();
    let failed: Vec<u16> = trace.events.iter().map(|event| event.socket.remote.port).collect();
    let dropped: Vec<u16> = trace.dropped.iter().map(|dropped| dropped.destination.port).collect();
    let last = u16::from(*nets.last().expect("a net"));
    assert_eq!((failed, dropped), (vec![last], vec![last]));
}

#[tokio::test]
async fn a_full_scope_refuses_a_range_until_there_is_room() {
    let (namespace, mut trace) = isolated_trace(72, 1000);
    let mut scope = trace.probes.take_scope().expect("the scope");
    let mut trie = to_trie(open_own_map([127, 8, 72, 0], "SCOPE"));
    let to_key = |number: u128| Key::new(128, ((0x2001_0db8_u128 << 96) | number).to_be_bytes());
    assert_eq!((1..=65_536).find(|number| trie.insert(&to_key(*number), &1, 0).is_err()), Some(65_536));
    let range = "127.8.73.0/24".parse().expect("a range");
    scope.add(range).expect_err("no room");
    assert_only_last_is_reported(&namespace, &mut trace, &[73, 72]).await;
    trie.remove(&to_key(1)).expect("an entry");
    scope.add(range).expect("room");
    assert_only_last_is_reported(&namespace, &mut trace, &[73]).await;
}

#[tokio::test]
async fn the_verdicts_and_syns_of_other_sockets_decide_nothing() {
    // The values of `scope.rs` in tracer-ebpf.
    const OUTSIDE: u64 = 1;
    const TRACED: u64 = 2;
    const SENT: u64 = 1 << 32;
    const QUIET: u64 = 1 << 33;
    let (namespace, mut trace) = isolated_trace(74, 1000);
    for (verdict, syn) in [(OUTSIDE, SENT | QUIET), (TRACED, SENT)] {
        fill_array([127, 8, 74, 0], "VERDICTS", 32, verdict);
        fill_array([127, 8, 74, 0], "SYNS", 0, syn);
        assert_only_last_is_reported(&namespace, &mut trace, &[75, 74]).await;
    }
}

#[tokio::test]
async fn a_namespace_gets_an_allowance_in_a_full_map_and_after_its_second() {
    const SPENT_AT_BOOT: [u64; 2] = [0, 200];
    let (namespace, mut trace) = isolated_trace(76, 1000);
    let mut map = fill_lru_map([127, 8, 76, 0], "ALLOWANCES", |number| number, SPENT_AT_BOOT);
    for _ in 0..2 {
        assert_only_last_is_reported(&namespace, &mut trace, &[76]).await;
        assert_eq!(map.get(&namespace.id.0, 0).expect("an allowance")[1], 1);
        map.insert(&namespace.id.0, &SPENT_AT_BOOT, 0).expect("an entry");
    }
}
