//! NetworkPolicies in the index and in the simulation. The tests of `explain` have the rules themselves.

use crate::mesh::{Mesh, call, key};
use tracer_istio::mesh::facts::{
    Delta, Enforcement, Fact, Kind, LabelSelector, NetworkPolicy, OnDemandChange, PluginConfig, PluginPolicy,
    PolicyDirection,
};
use tracer_istio::mesh::index::Index;
use tracer_istio::net::Ktime;
use tracer_istio::verdict::Reason;
use tracer_istio::walk::outcome::ClientBytes;
use tracer_istio::walk::{walk, walk_mesh};

/// Returns a policy that denies one direction for all pods of a namespace.
pub(crate) fn deny(name: &str, direction: PolicyDirection) -> Fact {
    let rules = |own| (own == direction).then(Vec::new);
    let (ingress, egress) = (rules(PolicyDirection::Ingress), rules(PolicyDirection::Egress));
    Fact::NetworkPolicy(NetworkPolicy::new(key(name), LabelSelector::default(), ingress, egress))
}

pub(crate) fn one_of_each_kind() -> Vec<Fact> {
    let of_plugins = [
        Fact::AdminNetworkPolicy,
        Fact::BaselineAdminNetworkPolicy,
        Fact::ClusterNetworkPolicy,
        Fact::CiliumNetworkPolicy,
        Fact::CiliumClusterwideNetworkPolicy,
        Fact::CalicoNetworkPolicy,
        Fact::CalicoGlobalNetworkPolicy,
    ];
    let policy = PluginPolicy { key: key("other/policy"), parts: Vec::new() };
    let of_plugins = of_plugins.map(|to_fact| to_fact(policy.clone()));
    of_plugins.into_iter().chain([deny("other/policy", PolicyDirection::Ingress)]).collect()
}

pub(crate) fn one_config_of_each_kind() -> [Fact; 3] {
    let config = PluginConfig { key: key("other/config"), conflicts: Vec::new(), enforcement: Enforcement::Usual };
    [Fact::CalicoTier, Fact::CiliumConfig, Fact::FelixConfiguration].map(|to_fact| to_fact(config.clone()))
}

#[test]
fn forgets_the_policies_of_a_namespace() {
    let mut index = Index::new();
    index.read_on_demand("n1".into());
    let facts = one_of_each_kind();
    for fact in &facts {
        index.apply(Ktime(1), &Delta::Upsert(Box::new(fact.clone())));
        assert_eq!(index.count_objects(fact.kind()), 1);
    }
    index.apply(Ktime(2), &Delta::OnDemand(OnDemandChange::NamespaceForgotten("other".into())));
    assert!(!index.has_network_policies() && facts.iter().all(|fact| index.count_objects(fact.kind()) == 0));
}

#[test]
fn only_predictions_depend_on_policies() {
    let mut mesh = Mesh::new();
    mesh.plain_pod("a/client", "10.0.5.1").plain_pod("b/server", "10.0.5.2");
    let call = call("a/client", "10.0.5.2:80", ClientBytes::Other);
    mesh.index.apply(Ktime(0), &Delta::Withheld(Kind::NetworkPolicy));
    let [outcome] = &walk(&mesh.index, &call, Ktime(1))[..] else { panic!("not one outcome") };
    assert!(outcome.caveats.iter().any(|caveat| caveat.to_string().contains("NetworkPolicy may deny")), "{outcome:?}");

    mesh.upsert(deny("b/deny", PolicyDirection::Ingress));
    let reasons = [walk, walk_mesh].map(|walk| walk(&mesh.index, &call, Ktime(1))[0].reason);
    assert_eq!(reasons, [Reason::NetworkPolicyDenied, Reason::NotInMesh]);
}
