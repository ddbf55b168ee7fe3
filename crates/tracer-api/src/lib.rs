//! The public JSON: records, the protocol of the daemon's socket, and the answers of `explain`, `why` and `impact`.
//!
//! No field of the format `v1` is renamed or removed. The types of this crate are separate
//! from the engine's types. So a change in the engine cannot silently change the JSON and break a user's dashboard.
//! Such a change breaks the build of this crate instead.

mod coverage;
mod line;
mod codes;
mod lookup;
mod network_policy;
mod proxy_log;
mod step;
mod record;
mod outage;
mod encode;
mod socket;
mod batch;
mod explain;
mod fix;
mod impact;
mod inventory;
mod survey;
mod cause;
mod why;
mod analyze;

pub use analyze::{
    AnalyzeAnswer, DerivedCallImpact, Finding, FindingCall, FindingPlace, ManifestChange, ManifestPlace, RenderImpact,
    Severity,
};
pub use batch::{BatchError, BatchQuestion, InvalidQuestion};
pub use cause::{FailureTimeline, HopLink, PathHop, RootCause, Witness, WitnessNote};
pub use codes::{OwnerKind, PublicCode};
pub use coverage::{AllClear, Conclusion, Coverage, Gap, GuardStatus, Limitation, ObjectName};
pub use encode::{Origin, hash_handshake};
pub use explain::{
    CallDestination, CallSource, CandidatePath, ExplainAnswer, GatewayHop, Hop, HopAddress, LikelyCase, ProxyReply,
};
pub use fix::{
    Advice, Applicability, CallFix, CallLookup, Calls, ClusterFlags, FailedCall, Fix, FixLimits, FixReport, FixStep,
    Fixes, ManifestPatch, ObjectRef, PatchedVerdict, Plan,
};
pub use impact::{
    CallImpact, ImpactAnswer, ImpactBasis, ImpactCaller, ImpactFixes, ImpactGroup, ImpactMigration, ImpactVerdict,
    MigrationLoss, NamespaceImpact, ObjectImpact, RouteImpact, StrictAnswer, StrictScope,
};
pub use inventory::{ClientConnections, ConnectionPeer, InventoryEnd, InventoryHeader, InventoryLine, SeenConnection};
pub use line::JsonLine;
pub use network_policy::NetworkPolicyAnswer;
pub use outage::{Outage, OutageCause};
pub use proxy_log::ProxyLog;
pub use record::fold::{FOLDED_TEXT, FoldedFlow, FoldedFlows};
pub use record::shed::{ShedNotice, ShedTable, Shedding};
pub use record::{
    Candidate, Client, DroppedPackets, Evidence, FailedServer, Failure, GatewayVisit, InvalidLine, LOSS_TEXT, Leg,
    Line, Lookup, Loss, OTHER_HOSTS_TEXT, Record, RepeatedFlows, RevisedVerdict, SentPayload, Server, Symptom,
    read_line, split_time,
};
pub use socket::{
    Backlog, DaemonVersion, EventCount, ExportStatus, FactsStatus, Hook, IstioVersion, KubernetesEventCounts,
    MemoryUsage, NameQuery, ObserveRequest, PodPlaces, RecordCounts, Refusal, Request, SearchTexts, Status, Versions,
};
pub use step::{SplitBackend, Step, StepRoute};
pub use survey::{HostRoute, PathChange, PathObject, PathSurvey, RouteFault, SurveyQuery, SurveyedService};
pub use why::{Example, FailureTrack, ObserveConclusion, Problem, ProblemState, WhyAnswer};

use std::borrow::Cow;

pub const VERSION: &str = "v1";

/// A code of `docs/reasons.md` such as `refused`, or another value from a fixed list, such as the value `source` of the
/// field `reporter`. A newer daemon may send codes that this version does not know.
///
/// Compare it with the code of a variant, as in `Class::Rejected.code()`, so that a misspelt code does not compile.
pub type Code = Cow<'static, str>;
