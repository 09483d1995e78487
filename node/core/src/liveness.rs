//! The failure detector: decides whether a peer is alive. Pure: time is an argument.
//!
//! Peers send node heartbeats several times a second. Silence makes a peer suspect, then dead, and
//! is the only signal when a machine or its network stops. A crashed process is detected sooner,
//! because its host refuses connections. One refused connection may just have hit a restart; two in
//! a row count as a failure.
//!
//! On an overloaded node, heartbeats queue like all other work. So a peer whose recent responses
//! were slow gets a timeout of several times their latency (the idea of accrual detectors:
//! Hayashibara et al., The phi accrual failure detector, 2004). The response that revives a dead
//! peer is not counted as slow, because the peer or this node was paused.
//!
//! A wrong verdict is harmless: it only starts elections early, and elections are always safe. Any
//! message from the peer makes it alive again at once.

/// The decay divisor of the peak latency: it halves after about 44 fast responses.
const LATENCY_DECAY: u64 = 64;

/// The peak latency is kept in these fractions of a millisecond, so that small values decay too.
const LATENCY_UNIT: u64 = 64;

/// The thresholds of the failure detector.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LivenessConfig {
    /// The silence after which a peer is dead: several missed heartbeats. It is suspect after half.
    pub dead_after_ms: u64,
    /// The upper bound to which slow responses can extend that timeout.
    pub dead_after_max_ms: u64,
    /// The timeout is at least this multiple of the peer's recent peak latency.
    pub slow_factor: u64,
    /// Two consecutive refused connections within this time make a peer dead at once.
    pub refused_within_ms: u64,
}

impl Default for LivenessConfig {
    fn default() -> LivenessConfig {
        LivenessConfig {
            dead_after_ms: 800,
            dead_after_max_ms: 6_000,
            slow_factor: 4,
            refused_within_ms: 250,
        }
    }
}

/// The failure detector's verdict on a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Liveness {
    /// A message arrived recently.
    Alive,
    /// Overdue, or refused one connection: prefer other peers, but start no elections.
    Suspect,
    /// The groups that the peer leads should elect new leaders.
    Dead,
}

/// The failure detector's state for one peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PeerLiveness {
    config: LivenessConfig,
    heard_ms: u64,
    /// The recent peak latency, in 64ths of a millisecond. Decays with each response.
    peak_latency: u64,
    refused: RefusedConnections,
}

/// Refused connections since the peer's last message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RefusedConnections {
    None,
    One {
        at_ms: u64,
    },
    /// Two in a row, close together.
    Enough,
}

impl PeerLiveness {
    /// Starts as if a message had arrived at `now_ms`, so that a new peer gets a full timeout.
    #[must_use]
    pub fn new(now_ms: u64, config: LivenessConfig) -> PeerLiveness {
        PeerLiveness {
            config,
            heard_ms: now_ms,
            peak_latency: 0,
            refused: RefusedConnections::None,
        }
    }

    /// Records that any message from the peer arrived.
    pub fn heard(&mut self, now_ms: u64) {
        self.heard_ms = self.heard_ms.max(now_ms);
        self.refused = RefusedConnections::None;
    }

    /// Records the response to a node heartbeat, `round_trip_ms` after it was sent.
    pub fn answered(&mut self, now_ms: u64, round_trip_ms: u64) {
        let was_dead = self.state(now_ms) == Liveness::Dead;
        self.heard(now_ms);
        if was_dead {
            return;
        }
        let faded = self.peak_latency - self.peak_latency / LATENCY_DECAY;
        self.peak_latency = faded.max(round_trip_ms.saturating_mul(LATENCY_UNIT));
    }

    /// Records a refused or reset connection. Don't report timeouts here: they count as silence.
    pub fn unreachable(&mut self, now_ms: u64) {
        self.refused = match self.refused {
            RefusedConnections::One { at_ms }
                if now_ms.saturating_sub(at_ms) <= self.config.refused_within_ms =>
            {
                RefusedConnections::Enough
            }
            RefusedConnections::None | RefusedConnections::One { .. } => {
                RefusedConnections::One { at_ms: now_ms }
            }
            RefusedConnections::Enough => RefusedConnections::Enough,
        };
    }

    /// The verdict at `now_ms`.
    #[must_use]
    pub fn state(&self, now_ms: u64) -> Liveness {
        let silent_ms = self.silent_ms(now_ms);
        let dead_after_ms = self.dead_after_ms();
        match self.refused {
            RefusedConnections::Enough => Liveness::Dead,
            _ if silent_ms >= dead_after_ms => Liveness::Dead,
            RefusedConnections::One { .. } => Liveness::Suspect,
            RefusedConnections::None if silent_ms >= dead_after_ms / 2 => Liveness::Suspect,
            RefusedConnections::None => Liveness::Alive,
        }
    }

    /// How long the peer may be silent before it counts as dead.
    #[must_use]
    pub fn dead_after_ms(&self) -> u64 {
        let timeout_ms = (self.peak_latency / LATENCY_UNIT).saturating_mul(self.config.slow_factor);
        timeout_ms.min(self.config.dead_after_max_ms).max(self.config.dead_after_ms)
    }

    /// The time since the peer's last message.
    #[must_use]
    pub fn silent_ms(&self, now_ms: u64) -> u64 {
        now_ms.saturating_sub(self.heard_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer() -> PeerLiveness {
        PeerLiveness::new(1_000, LivenessConfig::default())
    }

    #[test]
    fn silence_makes_suspect_and_then_dead() {
        let peer = peer();
        assert_eq!(peer.state(1_399), Liveness::Alive);
        assert_eq!(peer.state(1_400), Liveness::Suspect);
        assert_eq!(peer.state(1_799), Liveness::Suspect);
        assert_eq!(peer.state(1_800), Liveness::Dead);
    }

    #[test]
    fn a_message_makes_a_peer_alive_at_once() {
        let mut peer = peer();
        peer.unreachable(1_100);
        peer.unreachable(1_200);
        assert_eq!(peer.state(1_200), Liveness::Dead);
        peer.heard(9_000);
        assert_eq!(peer.state(9_000), Liveness::Alive);
    }

    #[test]
    fn two_refusals_close_together_mean_dead() {
        let mut peer = peer();
        peer.unreachable(1_100);
        assert_eq!(peer.state(1_100), Liveness::Suspect);
        peer.unreachable(1_350);
        assert_eq!(peer.state(1_350), Liveness::Dead);
    }

    #[test]
    fn two_refusals_far_apart_are_only_suspect() {
        let mut peer = peer();
        peer.unreachable(1_100);
        peer.unreachable(1_351);
        assert_eq!(peer.state(1_351), Liveness::Suspect);
        peer.unreachable(1_400);
        assert_eq!(peer.state(1_400), Liveness::Dead);
    }

    #[test]
    fn a_heartbeat_between_two_refused_connections_resets_their_count() {
        let mut peer = peer();
        peer.unreachable(1_100);
        peer.heard(1_150);
        peer.unreachable(1_200);
        assert_eq!(peer.state(1_200), Liveness::Suspect);
    }

    #[test]
    fn a_peer_that_answers_slowly_may_be_silent_for_longer_until_it_is_quick_again() {
        let mut peer = peer();
        peer.answered(1_500, 500);
        assert_eq!(peer.dead_after_ms(), 2_000);
        assert_eq!(peer.state(3_499), Liveness::Suspect);
        assert_eq!(peer.state(3_500), Liveness::Dead);
        peer.heard(3_500);
        for heartbeat in 1..=200 {
            peer.answered(4_000 + heartbeat * 100, 1);
        }
        assert_eq!(peer.dead_after_ms(), LivenessConfig::default().dead_after_ms);
    }

    #[test]
    fn a_pause_does_not_lengthen_the_timeout() {
        let mut peer = peer();
        // The response was delayed for as long as the peer or this node was paused.
        peer.answered(5_000, 3_900);
        assert_eq!(peer.state(5_000), Liveness::Alive);
        assert_eq!(peer.dead_after_ms(), LivenessConfig::default().dead_after_ms);
    }

    #[test]
    fn no_peer_is_waited_for_without_end() {
        let mut peer = peer();
        peer.answered(1_500, u64::MAX);
        assert_eq!(peer.dead_after_ms(), LivenessConfig::default().dead_after_max_ms);
    }

    #[test]
    fn a_clock_that_goes_back_makes_nobody_dead() {
        let mut peer = peer();
        assert_eq!(peer.state(0), Liveness::Alive);
        peer.heard(500);
        assert_eq!(peer.silent_ms(1_200), 200, "an older report does not replace a newer one");
    }
}
