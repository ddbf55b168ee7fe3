//! Tries the remedies for a stale pod IP of `remedies.yaml` side by side.

use anyhow::{Context, Result, ensure};
use serde::Deserialize;
use tracer_failure_tests::cluster::wait_seconds;
use tracer_harness::tally::Tally;
use tracer_system::clock;

use crate::day::Day;
use crate::objects::{Namespace, ShortObject, Workload};

const FOLDER: &str = "remedies";
const NAMESPACE: &str = "day-remedies";
/// The seconds that a client gets to recover. They cover its timeout, and gRPC's pause between two look-ups.
const RECOVERY_SECONDS: u32 = 70;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Remedies {
    objects: Vec<ShortObject>,
    variants: Vec<Variant>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Variant {
    client: Workload,
    remedy: Option<String>,
    expect: Outcome,
}

#[derive(Deserialize, PartialEq, Debug)]
#[serde(rename_all = "kebab-case")]
enum Outcome {
    StaysBroken,
    Repaired,
    Recovers,
}

fn read_remedies() -> Result<Remedies> {
    Ok(serde_saphyr::from_str(include_str!("../remedies.yaml"))?)
}

pub(crate) fn try_remedies(day: &Day<'_>, tally: &mut Tally) -> Result<()> {
    let Remedies { mut objects, variants } = read_remedies()?;
    objects.extend(variants.iter().map(|variant| ShortObject::Workload(variant.client.clone())));
    let namespace = Namespace { name: NAMESPACE.to_owned(), objects };
    day.deploy(namespace.expand())?;
    let since = clock::wall();
    day.start_clients(&namespace)?;
    day.wait_for_successes(FOLDER, &namespace, since)?;
    let read_address = || day.run_line(NAMESPACE, "get pod server-0 --output=jsonpath={.status.podIP}");
    let old_address = read_address()?;
    day.run_line(NAMESPACE, "rollout restart statefulset/server")?;
    day.run_line(NAMESPACE, "rollout status statefulset/server --timeout=240s")?;
    ensure!(read_address()? != old_address, "not reproduced: the new pod has the old address");
    let replaced = clock::wall();
    let is_working = |folder: &str, Variant { client, .. }: &Variant| -> Result<bool> {
        day.read_log(folder, NAMESPACE, &client.name, replaced)?.is_working().context("no call has ended")
    };
    wait_seconds(RECOVERY_SECONDS);
    let by_itself: Vec<_> = variants.iter().map(|variant| is_working("remedies/before", variant)).collect();
    for (Variant { client, .. }, _) in variants.iter().zip(&by_itself).filter(|(_, works)| matches!(works, Ok(false))) {
        tally.run_item(&format!("remedies: why {}", client.name), || {
            let answer = day.ask_with_text(FOLDER, &day.name_workload(NAMESPACE, &client.name), since)?;
            ensure!(answer.failing().iter().any(|own| own.has_reason("stale-pod-ip")), "no stale-pod-ip: {answer}");
            Ok(answer.to_string())
        });
    }
    for remedy in variants.iter().filter_map(|variant| variant.remedy.as_ref()) {
        day.run_line(NAMESPACE, remedy)?;
    }
    wait_seconds(RECOVERY_SECONDS);
    for (variant, by_itself) in variants.iter().zip(by_itself) {
        tally.run_item(&format!("remedies: {}", variant.client.name), || {
            let outcome = match (by_itself?, is_working("remedies/after", variant)?) {
                (_, false) => Outcome::StaysBroken,
                (false, true) if variant.remedy.is_some() => Outcome::Repaired,
                (_, true) => Outcome::Recovers,
            };
            let failed = day.read_log(FOLDER, NAMESPACE, &variant.client.name, since)?.failures().len();
            let summary = format!("{outcome:?}, with {failed} failed calls of its current pod");
            ensure!(outcome == variant.expect, "{summary}; expected {:?}", variant.expect);
            Ok(summary)
        });
    }
    day.delete(NAMESPACE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_variant_that_is_repaired_has_a_remedy() {
        for Variant { client, remedy, expect } in read_remedies().unwrap().variants {
            assert!(client.client.is_some() && (expect != Outcome::Repaired || remedy.is_some()), "{}", client.name);
        }
    }
}
