//! Reads three parts of the running kernel's BTF before the probes are loaded: field offsets, the types of the hooks
//! and the names of drop reasons.
//!
//! The offsets are written into the probes' read-only globals, so the probes need no CO-RE relocations. If the kernel
//! lacks an optional field, the probes run without the features that need this field. `Probes::missing_fields` lists
//! such fields.

use std::collections::BTreeMap;
use std::fs;

use aya::{Btf, Endianness};
use tracer_common::{ABSENT, KERNEL_FIELDS, KernelField};

use super::btf::KernelTypes;
use super::drops::DropReasons;
use super::{FieldStatus, ProbeError};

const VMLINUX: &str = "/sys/kernel/btf/vmlinux";

/// Everything that the loader needs from the kernel's BTF.
pub(super) struct KernelLayout {
    /// Values of the probes' globals, by name.
    pub offsets: Vec<(&'static str, u32)>,
    /// Optional fields that this kernel lacks.
    pub missing: Vec<FieldStatus>,
    /// A BTF that contains only the types of the hooks, under their original ids.
    pub hook_types: Btf,
    pub reasons: DropReasons,
}

const KFREE_SKB: &str = "kfree_skb";
/// The global of `tracer-ebpf` with the number of arguments that `kfree_skb` has.
const KFREE_SKB_ARGUMENTS: &str = "KFREE_SKB__ARGUMENTS";
/// The smallest number of arguments with which `kfree_skb` passes a drop reason: buffer, location, reason.
const KFREE_SKB_WITH_REASON: u32 = 3;

impl KernelLayout {
    /// Reads the running kernel's BTF. `tracepoints` and `iterators` are the names of the hooks.
    pub(super) fn read(tracepoints: &[&str], iterators: &[&str]) -> Result<Self, ProbeError> {
        let no_btf = |why: String| ProbeError::NoBtf(why);
        let types = KernelTypes::parse(fs::read(VMLINUX).map_err(|error| no_btf(error.to_string()))?)
            .map_err(|error| no_btf(error.to_string()))?;
        let mut offsets = Vec::with_capacity(KERNEL_FIELDS.len());
        let mut missing = Vec::new();
        let mut structures = BTreeMap::new();
        for &KernelField { global, structure, path, without } in KERNEL_FIELDS {
            let found = structures.entry(structure).or_insert_with(|| types.find_structure(structure));
            let offset = found.and_then(|found| types.field_offset(found, path));
            offsets.push((global, offset.unwrap_or(ABSENT)));
            match (offset, without) {
                (Some(_), _) => {}
                (None, Some(without)) => missing.push(FieldStatus { structure, path, without }),
                (None, None) => return Err(ProbeError::RequiredField { structure, path }),
            }
        }
        let reasons = DropReasons::read(&types);
        offsets.push((KFREE_SKB_ARGUMENTS, types.tracepoint_arguments(KFREE_SKB).unwrap_or(ABSENT)));
        let typedefs: Vec<String> = tracepoints.iter().map(|name| format!("btf_trace_{name}")).collect();
        let functions: Vec<String> = iterators.iter().map(|name| format!("bpf_iter_{name}")).collect();
        let reduced = types.reduce_to(&typedefs, &functions);
        let hook_types = Btf::parse(&reduced, Endianness::default()).map_err(|error| no_btf(error.to_string()))?;
        Ok(Self { offsets, missing, hook_types, reasons })
    }

    /// Returns why a tracepoint would be useless on this kernel, although it exists.
    pub(super) fn why_useless(&self, tracepoint: &str) -> Option<&'static str> {
        let arguments = self.offsets.iter().find(|(global, _)| *global == KFREE_SKB_ARGUMENTS)?.1;
        let lacks_reason = tracepoint == KFREE_SKB && arguments != ABSENT && arguments < KFREE_SKB_WITH_REASON;
        lacks_reason.then_some("this kernel has no drop reasons (Linux 5.17 and later have them)")
    }
}
