//! Decides which of two processes with the same node identity keeps it. Pure.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

/// One run of an agent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Process {
    pub id: String,
    pub address: IpAddr,
    pub boot_id: String,
}

/// The value of the Node's annotation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    #[serde(flatten)]
    pub holder: Process,
    /// The Node's resourceVersion before this was written.
    pub revision: u64,
    /// A process that recently tried to take the identity.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rejected: Option<Process>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    Starting,
    /// The claim is written, and an earlier holder may still object.
    Claimed,
    Holding,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Action {
    None,
    /// Write the claim. If `contested`, the previous holder may be running on another host.
    Claim {
        contested: bool,
    },
    Reject(Process),
    /// Leave the identity to this process.
    Yield(Process),
}

/// `last_write` is the `revision` of this process's last claim.
pub fn plan(me: &Process, phase: Phase, last_write: u64, current: Option<&Claim>) -> Action {
    let Some(Claim { holder, revision, rejected }) = current else {
        return Action::Claim { contested: false };
    };
    match phase {
        _ if holder == me => Action::None,
        // A restore has brought back the claim of an earlier process.
        _ if *revision < last_write => Action::Claim { contested: false },
        _ if rejected.as_ref() == Some(me) => Action::Yield(holder.clone()),
        Phase::Starting => {
            let is_same_host = holder.address == me.address && holder.boot_id == me.boot_id;
            Action::Claim { contested: !is_same_host }
        }
        // The holder is running, and has rejected a third process.
        Phase::Claimed if rejected.is_some() => Action::Yield(holder.clone()),
        // Both are starting. The first whose wait ends rejects the other.
        Phase::Claimed => Action::None,
        Phase::Holding => Action::Reject(holder.clone()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn process(id: &str, host: u8) -> Process {
        Process { id: id.into(), address: [10, 0, 0, host].into(), boot_id: "boot".into() }
    }

    fn claim(holder: &Process, rejected: Option<&Process>) -> Claim {
        Claim { holder: holder.clone(), revision: 5, rejected: rejected.cloned() }
    }

    #[test]
    fn a_restart_on_the_same_host_does_not_wait() {
        let before = claim(&process("a", 1), None);
        let of = |me: Process| plan(&me, Phase::Starting, 0, Some(&before));
        assert_eq!(of(process("b", 1)), Action::Claim { contested: false });
        assert_eq!(of(process("b", 2)), Action::Claim { contested: true });
        let rebooted = Process { boot_id: "other".into(), ..process("b", 1) };
        assert_eq!(of(rebooted), Action::Claim { contested: true });
    }

    #[test]
    fn a_restored_claim_is_not_reported_as_a_clone() {
        let restored = claim(&process("a", 1), None);
        let action = plan(&process("b", 1), Phase::Holding, 9, Some(&restored));
        assert_eq!(action, Action::Claim { contested: false });
    }

    #[test]
    fn the_running_agent_keeps_its_node() {
        let (original, clone, third) = (process("a", 1), process("b", 2), process("c", 3));
        let taken = claim(&clone, None);
        assert_eq!(plan(&original, Phase::Holding, 0, Some(&taken)), Action::Reject(clone.clone()));
        let defended = claim(&original, Some(&clone));
        assert_eq!(plan(&original, Phase::Holding, 0, Some(&defended)), Action::None);
        for (me, phase) in
            [(&clone, Phase::Claimed), (&clone, Phase::Holding), (&third, Phase::Claimed)]
        {
            assert_eq!(plan(me, phase, 0, Some(&defended)), Action::Yield(original.clone()));
        }
        assert_eq!(plan(&third, Phase::Claimed, 0, Some(&taken)), Action::None);
    }
}
