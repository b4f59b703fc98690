//! Changes of the ring, as operators ask for them.
//!
//! A joining node gets the zone and the weight that it has reported. A zone without members is refused unless the
//! operator confirms it as new, because a misspelt zone could put two replicas in the same real one.

use std::collections::BTreeSet;

use coterie_base::{InsertAll as _, NodeName, SmallMap, SmallSet};
use coterie_proto as proto;
use coterie_proto::{MemberStatus, StatusResponse};
use coterie_protocol::control::AdminCommand;
use coterie_protocol::ring::{Change, MEMBERS_MAX, Placement, Plan, Stage, View};
use tonic::{Code, Status};

use super::admin_commands;
use crate::ports::error;
use crate::ports::request::Fields;

/// Names in one change: each member may leave or be changed twice, and as many may join.
const NAMES_MAX: usize = 4 * MEMBERS_MAX;

/// A change, and the names that join in it without having been heard of.
struct Asked {
    change: Change,
    unheard: Vec<NodeName>,
}

/// What a change would come to.
pub(super) fn plan(
    request: proto::PlanRequest,
    view: &View,
    status: &StatusResponse,
) -> Result<proto::PlanResponse, Status> {
    let parent = &view.newest().placement;
    if !request.parent.is_empty() {
        admin_commands::newest(&request.parent, parent)?;
    }
    let asked = parse(request.change.unwrap_or_default(), parent, status)?;
    let reachable: SmallSet<&str> = status
        .members
        .iter()
        .filter(|member| member.home && member.reachable)
        .map(|member| member.name.as_str())
        .collect();
    let is_there = |name: &NodeName| *name == view.name || reachable.contains(name.as_str());
    let joins = |name: &NodeName| asked.change.joins.iter().any(|member| member.name == *name);
    let is_whole = |name: &NodeName| !request.not_whole.iter().any(|other| other == name.as_str());
    // A copy counts if its node is joining, or is reachable and not listed by the caller as out of sync.
    let alive = |name: &NodeName| is_there(name) && is_whole(name) || joins(name);
    let unreachable = asked.change.leaves.iter().filter(|name| !is_there(name));
    let or = |asked: u64, known: u64| if asked > 0 { asked } else { known };
    let bytes = or(request.partition_bytes, status.partition_bytes);
    let rate = or(request.bytes_per_second, status.sync_bytes_per_second);
    let plan = Plan::new(parent, &asked.change, alive, |_| bytes);
    let plan = plan.map_err(|refused| error::plan_refused(&refused))?;
    let takes = plan.takes(rate).filter(|_| rate > 0 && bytes > 0);
    let moves = plan.moves.iter().map(|moved| proto::Move {
        from: moved.from.to_string(),
        to: moved.to.to_string(),
        partitions: moved.partitions,
        bytes: moved.bytes,
    });
    Ok(proto::PlanResponse {
        name: view.name.to_string(),
        parent: parent.tag.to_string(),
        tag: plan.placement.tag.to_string(),
        replicas: plan.placement.replicas.into(),
        members: u32::try_from(plan.placement.members.len()).unwrap_or(u32::MAX),
        moves: moves.collect(),
        before: Some(stage(plan.before)),
        during: Some(stage(plan.during)),
        after: Some(stage(plan.after)),
        takes_ms: takes.map_or(0, |takes| u64::try_from(takes.as_millis()).unwrap_or(u64::MAX)),
        unheard: asked.unheard.iter().map(ToString::to_string).collect(),
        under_way: view.is_changing(),
        unreachable: unreachable.map(ToString::to_string).collect(),
        estimated: request.partition_bytes == 0 && bytes > 0,
    })
}

/// The command to carry a plan out.
pub(super) fn apply(
    request: proto::ApplyRequest,
    view: &View,
    status: &StatusResponse,
) -> Result<AdminCommand, Status> {
    let parent = &view.newest().placement;
    let expected = admin_commands::newest(&request.parent, parent)?;
    let mut fields = Fields::default();
    // The tag identifies the placement version that the plan has promised. `Some(None)` accepts any version, and the
    // outer `None` means that the field was refused.
    let made = match request.tag.as_str() {
        "" => Some(None),
        text => admin_commands::tag(&mut fields, "tag", text).map(Some),
    };
    let Some(made) = made else { return Err(fields.into_status()) };
    let asked = parse(request.change.unwrap_or_default(), parent, status)?;
    let makes = parent.next(&asked.change).map_err(|refused| error::plan_refused(&refused))?.tag;
    if let Some(planned) = made.filter(|planned| *planned != makes) {
        let message = format!(
            "the plan was for placement version {planned}, but applying it would create {makes}: \
             the zone or weight of a joining node has changed; create a new plan"
        );
        return Err(error::not_begun("PLAN_STALE", Code::Aborted, message));
    }
    Ok(AdminCommand::Apply { expected, change: asked.change })
}

fn stage(stage: Stage) -> proto::Stage {
    proto::Stage { copies_min: stage.copies_min.into(), unwritable: stage.unwritable }
}

/// The change that is asked for.
fn parse(
    asked: proto::RingChange,
    parent: &Placement,
    status: &StatusResponse,
) -> Result<Asked, Status> {
    let mut fields = Fields::default();
    let lists = [asked.joins.len(), asked.leaves.len(), asked.weights.len(), asked.zones.len()];
    if lists.iter().sum::<usize>() > NAMES_MAX {
        fields.refuse::<()>("change", format!("the list has more than {NAMES_MAX} nodes"));
        return Err(fields.into_status());
    }
    let joining = names(&mut fields, "joins", asked.joins);
    let leaves = names(&mut fields, "leaves", asked.leaves);
    let mut reweighed = Vec::new();
    for new in asked.weights {
        let name = names(&mut fields, "weights", vec![new.name]);
        reweighed.extend(name.into_iter().map(|name| (name, new.weight)));
    }
    let mut rezoned = Vec::new();
    for new in asked.zones {
        let name = names(&mut fields, "zones", vec![new.name]);
        rezoned.extend(name.into_iter().map(|name| (name, new.zone.clone())));
    }
    // A weight of 0 means that gossip has not discovered the node.
    let heard: SmallMap<&str, &MemberStatus> = status
        .members
        .iter()
        .filter(|member| member.weight > 0)
        .map(|member| (member.name.as_str(), member))
        .collect();
    let replicas = match asked.replicas {
        0 => None,
        n => Some(u8::try_from(n).unwrap_or(u8::MAX)),
    };
    let mut change = Change { joins: Vec::new(), leaves, reweighed, rezoned, replicas };
    let unheard =
        joining.iter().filter(|name| !heard.contains_key(name.as_str())).cloned().collect();
    for name in joining {
        let reported = heard.get(name.as_str()).map(|it| (it.zone.as_str(), it.weight));
        change.add_join(name, reported);
    }
    refuse_unknown_zones(&mut fields, &change, parent, &asked.new_zones);
    if fields.any_refused() { Err(fields.into_status()) } else { Ok(Asked { change, unheard }) }
}

fn names(fields: &mut Fields, field: &str, texts: Vec<String>) -> Vec<NodeName> {
    let name = |text: String| match NodeName::new(&text) {
        Ok(name) => Some(name),
        Err(invalid) => fields.refuse(field, invalid.to_string()),
    };
    texts.into_iter().filter_map(name).collect()
}

fn refuse_unknown_zones(
    fields: &mut Fields,
    change: &Change,
    parent: &Placement,
    new_zones: &[String],
) {
    let known: SmallSet<&str> = parent
        .members
        .iter()
        .map(|member| member.zone.as_str())
        .filter(|zone| !zone.is_empty())
        .collect();
    let joining = change.joins.iter().map(|member| &member.zone);
    let named: BTreeSet<&String> =
        joining.chain(change.rezoned.iter().map(|(_, zone)| zone)).insert_all();
    for zone in named {
        if zone.is_empty() || known.contains(zone.as_str()) || new_zones.contains(zone) {
            continue;
        }
        let there = match known.len() {
            0 => "no member has a zone".to_owned(),
            _ => format!(
                "the existing zones are {}",
                known.iter().copied().collect::<Vec<_>>().join(", ")
            ),
        };
        let told = format!(
            "no member is in zone {zone:?}; {there}: correct the zone, or confirm a new one with \
             --new-zone {zone}"
        );
        fields.refuse::<()>("zones", told);
    }
}
