//! The second line of `coterie status`: can the cluster tolerate a node failure?

use coterie_base::text::{count, some_of};
use coterie_proto::ClusterView;
use coterie_protocol::model::majority;

use super::availability::Availability;

/// The answer as a sentence, and whether it is yes.
pub(super) fn tolerance(view: &ClusterView, availability: &Availability) -> (String, bool) {
    let unavailable = availability.counts().unwrap_or_default().unavailable;
    if unavailable > 0 {
        return (outage(view, availability, unavailable), false);
    }
    let replicas = availability.replication_factor();
    // A yes needs spare nodes that have reported. If only assumed ones would make it a yes, the answer is unknown.
    let (quorum, spare) = (majority(replicas), availability.verified_spare_nodes());
    let rule = if availability.needs_two_zones() { ", or only one zone" } else { "" };
    let sentence = match spare {
        0 if availability.spare_nodes() > 0 => {
            let unverified: Vec<String> = availability.unverified().map(str::to_owned).collect();
            format!("Unknown: could not query {}.", some_of(&unverified, ", "))
        }
        0 if replicas == 1 => "No: each key has only one replica (N = 1).".to_owned(),
        0 => format!(
            "No: if another node fails, some keys will have fewer than {quorum} of their \
             {replicas} replicas{rule}."
        ),
        _ => {
            let nodes =
                if spare == 1 { "one more node".into() } else { format!("{spare} more nodes") };
            format!(
                "Yes: {nodes} can fail, and every key stays readable and writable (N = \
                 {replicas}, quorum {quorum})."
            )
        }
    };
    (sentence, spare > 0)
}

/// Names the nodes through which requests fail, unless they fail through all.
fn outage(view: &ClusterView, availability: &Availability, unavailable: u32) -> String {
    let (serving, failing): (Vec<String>, Vec<String>) = availability
        .coordinators()
        .map(str::to_owned)
        .partition(|name| availability.unavailable_through(name).is_empty());
    let through = if serving.is_empty() {
        String::new()
    } else {
        format!(" through {}", some_of(&failing, ", "))
    };
    let partitions = count(unavailable.into(), "partition");
    let mut sentences =
        vec![format!("No: requests{through} already miss a quorum in {partitions}.")];
    let asked = view.asked();
    let mut others = asked.members.iter().filter(|it| it.home && it.node_id != asked.node_id);
    if others.clone().next().is_some() && !others.any(|member| member.reachable) {
        sentences.push(format!("{} answered, and it reaches no other member.", asked.name));
    }
    // A replacement or a rebuild shows that some disk is not intact, so the reassurance would mislead.
    if !view.statuses().any(|it| it.is_replacement() || !it.rebuilding.is_empty()) {
        sentences.push("No acknowledged write is lost while the disks are intact.".to_owned());
    }
    sentences.join(" ")
}
