//! Admission: which processes may connect ([`handshake`]), and which node ID each name has.
//!
//! A name is a place on the ring, and a node ID is a data directory. Admission k of the membership log gives a
//! name its first ID, a new ID or none, and permanently fences the previous ID, its *predecessor*.
//!
//! Each number is decided by single-decree Paxos (Lamport, *The Part-Time Parliament*, 1998). The
//! acceptors are the IDs after admission k − 1. So they are fixed, a majority counts dead members
//! too, and an ID that lost its votes with its disk takes no part in later instances. Ballots carry
//! the proposer's boot, so a restarted proposer never reuses one and stores nothing.
//!
//! *Crashes.* Promises, votes and admissions are durable before they are sent. If a proposer dies
//! after a majority has voted, the next proposer finds the vote and completes it. A replacement
//! stores its lost-partition markers before it proposes, and serves once its admission is durable.
//!
//! *Vetoes.* An acceptor refuses to displace a node that it has heard recently, unless that node asks to be removed.
//! It removes a ring member only on an admin command or to finish healing, because a membership coordinator may
//! wrongly think that it is outside the ring. Vetoes apply even when a proposer completes another proposer's value.
//! A vetoed proposer then collects more than a majority of promises. If the value's voters and the silent members
//! are too few to have chosen it, the proposer may use its own value. If a majority voted for it in one ballot, it
//! was chosen. Until either is known, the instance waits and reports why.
//!
//! *The exceptions.* If the deciding vote was lost with a disk, that disk's replacement waits behind
//! the removal, and the node to be removed may be needed for a majority. Acceptors that have seen
//! the replacement bound to the removal vote for it on an admin command, although the node is alive.
//! A healing step that takes a member out needs no command, because it fences nothing: the member hands
//! off its data and joins again. A proposer that cannot rule such a step out completes it.
//!
//! *Lost majority.* With the operator's consent, rolled-back disks vote in place of their old IDs:
//! see [`super::recovery::lost_majority`].
//!
//! *Undecided removals.* A chosen removal stands even if the name has become a ring member since. So
//! an acceptor that voted to remove a name does not acknowledge a version that adds it until the
//! instance is decided; until then, the older version keeps all its replicas. To get a decision, the
//! acceptor proposes to *reaffirm* the name's ID. This is safe as long as the voters outside the
//! ring, which acknowledge nothing, are not a majority.

pub(super) mod acceptor;
pub(super) mod handshake;
pub(super) mod log_pages;
pub(super) mod paxos;
pub(super) mod proposer;
