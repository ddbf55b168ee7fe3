//! What the sockets of this node's servers showed of their own applications: whether they had read a request that got no
//! answer, and whether they ended an answer themselves.

use super::case::{Case, SLACK};
use super::sign::Ending;
use crate::flow::{Side, SocketRole, SocketView};
use crate::socket::{AnswerError, Protocol, SocketChange, SocketEvent};
use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tracer_istio::mesh::facts::Pod;
use tracer_istio::net::{Endpoint, Ktime};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum AppConduct {
    /// The application has left a request unread.
    LeftUnread,
    /// The application had read a request when its caller gave up.
    HadRead,
    /// The application has closed a connection, or reset a stream, within an answer.
    CutAnswer,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct AppSign {
    pub conduct: AppConduct,
    pub server: Endpoint,
    pub at: Ktime,
    /// When the request arrived. `None` if the socket has many requests at a time.
    pub asked: Option<Ktime>,
}

#[derive(Debug, Default)]
pub(super) struct AppSigns {
    /// The signs of each pod, oldest first. The map is ordered, so that equal inputs give equal records.
    by_pod: BTreeMap<IpAddr, VecDeque<AppSign>>,
}

const MAX_PODS: usize = 4096;
const MAX_SIGNS_PER_POD: usize = 256;
const RETENTION: Duration = Duration::from_mins(1);

impl AppSigns {
    /// Notes an event of a socket that does not belong to a gateway.
    pub(super) fn note(&mut self, SocketEvent { at, socket, change }: &SocketEvent, view: &SocketView) {
        let server = match view.role {
            SocketRole::Accepted => socket.local,
            SocketRole::Local => socket.remote,
            _ => return,
        };
        let (conduct, at, asked) = match change {
            SocketChange::Waited(wait) => {
                let Some(is_read) = wait.is_read else { return };
                let asked = (wait.dialogue.protocol != Protocol::Http2).then(|| at.before(wait.waited.into()));
                (if is_read { AppConduct::HadRead } else { AppConduct::LeftUnread }, *at, asked)
            }
            SocketChange::Answered(answer) if matches!(answer.error, Some(AnswerError::StreamCut(_))) => {
                (AppConduct::CutAnswer, *at, None)
            }
            SocketChange::Closed(close) => match Ending::of(*at, close, view.side) {
                Some(ending) if ending.by == Side::Server && ending.is_open && ending.may_cut_answer() => {
                    (AppConduct::CutAnswer, ending.at, None)
                }
                _ => return,
            },
            _ => return,
        };
        self.add(AppSign { conduct, server, at, asked });
    }

    fn add(&mut self, sign: AppSign) {
        /// How many of the latest signs can stand for a new one.
        const NEARBY: usize = 32;
        if self.by_pod.len() >= MAX_PODS && !self.by_pod.contains_key(&sign.server.ip) {
            return;
        }
        let signs = self.by_pod.entry(sign.server.ip).or_default();
        let is_near = |one: Ktime, other: Ktime| one.since(other).max(other.since(one)) < SLACK / 2;
        let is_same = |other: &AppSign| {
            (other.conduct, other.server) == (sign.conduct, sign.server)
                && is_near(other.at, sign.at)
                && is_near(other.asked.unwrap_or(other.at), sign.asked.unwrap_or(sign.at))
        };
        if !signs.iter().rev().take(NEARBY).any(is_same) {
            if signs.len() == MAX_SIGNS_PER_POD {
                signs.pop_front();
            }
            signs.push_back(sign);
        }
    }

    pub(super) fn sweep(&mut self, now: Ktime) {
        self.by_pod.retain(|_, signs| {
            signs.retain(|sign| now.since(sign.at) < RETENTION);
            !signs.is_empty()
        });
    }

    /// Returns the latest sign that `fits`, of a server that the case's call can reach, and the server's pod.
    pub(super) fn find<'a>(
        &self,
        case: &Case<'a>,
        fits: impl Fn(&AppSign) -> bool,
    ) -> Option<(AppSign, Option<&'a Arc<Pod>>)> {
        let of_pod = |(ip, signs): (&IpAddr, &VecDeque<AppSign>)| {
            let pod = case.known.pod_with(*ip, signs.back()?.at);
            let is_reached = |sign: &&AppSign| match pod {
                Some(pod) => case.is_server(pod) && case.is_port_of(pod, sign.server.port),
                None => sign.server == case.seen.server,
            };
            Some((*signs.iter().rev().filter(|sign| fits(sign)).find(is_reached)?, pod))
        };
        self.by_pod.iter().filter_map(of_pod).max_by_key(|(sign, _)| sign.at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_events::{address, second};

    fn sign(pod: usize, port: usize, at: usize) -> AppSign {
        let server = Endpoint::new(address(pod), port as u16);
        AppSign { conduct: AppConduct::LeftUnread, server, at: second(at), asked: None }
    }

    #[test]
    fn signs_have_a_limit_for_each_pod_and_for_pods_and_expire() {
        let mut signs = AppSigns::default();
        for port in 0..=MAX_SIGNS_PER_POD {
            signs.add(sign(0, port, 0));
        }
        for pod in 1..=MAX_PODS {
            signs.add(sign(pod, 80, 0));
        }
        assert!(signs.by_pod[&address(0)].iter().map(|sign| usize::from(sign.server.port)).eq(1..=MAX_SIGNS_PER_POD));
        signs.sweep(second(59));
        assert!(signs.by_pod.len() == MAX_PODS && !signs.by_pod.contains_key(&address(MAX_PODS)));
        signs.sweep(second(60));
        signs.add(sign(MAX_PODS, 80, 60));
        assert!(signs.by_pod.keys().eq([&address(MAX_PODS)]));
    }
}
