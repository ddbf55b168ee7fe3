//! The states between a new label for injection and the last restart. No controller restarts the pods of a namespace, so
//! each of these states can last for weeks.

use std::collections::HashMap;
use tracer_istio::mesh::facts::Pod;

/// Returns some subsets of `pods`, each as one flag for each pod. For any two workloads, a subset has all pods of the
/// first and none of the second. Two more subsets divide the pods of each workload.
///
/// Each bit of a workload's number gives two subsets, so their number grows with the logarithm.
pub(super) fn find_partial_restarts(pods: &[Pod]) -> Vec<Vec<bool>> {
    let mut workloads = HashMap::new();
    let mut places = Vec::new();
    for pod in pods {
        let next = workloads.len();
        let (number, count) = workloads.entry((&pod.key.namespace, &pod.workload)).or_insert((next, 0_usize));
        *count += 1;
        places.push((*number, *count));
    }
    let bits = workloads.len().next_power_of_two().trailing_zeros();
    let by_workload = (0..bits).map(|bit| places.iter().map(|(number, _)| number >> bit & 1 == 1).collect());
    let by_pod = (pods.len() > workloads.len()).then(|| places.iter().map(|(_, count)| count % 2 == 1).collect());
    let with_opposite = |subset: Vec<bool>| [subset.iter().map(|flag| !flag).collect(), subset];
    by_workload.chain(by_pod).flat_map(with_opposite).collect()
}
