//! Checks [`step`](rondache_cluster::ownership::step) against the properties in `docs/ownership.md`, with the model checker `stateright`.
//!
//! One slot lives on two to four nodes. Without a fault, messages and events are handled in one fixed order, and timers
//! fire in any order once nothing else is left. From every state the checker also tries every fault, a leave, every write of a
//! client, and every *deviation*: another order, a timer that fires early, a lost message. It does so up to a bound for
//! each of the three (delay-bounded scheduling: Emmi, Qadeer and Rakamarić, POPL 2011).
//!
//! Liveness is checked on a copy of each quiescent state: all faults are healed, and the copy runs until nothing
//! changes.
//!
//! `cargo slow-test models:: -- --ignored --nocapture` checks larger bounds.

mod storage;
mod world;

use stateright::{Checker, Model, Property};

use self::world::{Link, Move, NodeSet, World, Write, contains_node};
use rondache_cluster::ownership::{
    Input,
    PartitionPolicy::{self, Available, Majority},
};

const ONE_WRITER_PROPERTY: &str = "one writer";
const NO_STALE_VALUE_PROPERTY: &str = "no lie";
const NO_NEEDLESS_LOSS_PROPERTY: &str = "no needless loss";
const PROGRESS_PROPERTY: &str = "progress";

/// A bug that is planted on purpose, to show that the checker finds it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum InjectedBug {
    /// The winner ignores the loser's changes.
    NoMerge,
    /// A node drops its data as soon as it gets a row that does not name it as a replica.
    LoserDropsAll,
    /// Retry timers never fire, so lost messages are not sent again.
    NoTimers,
    /// An owner ignores its rival.
    OwnersAreDeaf,
    /// After a freeze, a slot with a whole database also keeps its other keys, which may be outdated.
    WholeSlotStays,
}

impl InjectedBug {
    fn violated_property(self) -> &'static str {
        match self {
            Self::NoMerge | Self::WholeSlotStays => NO_STALE_VALUE_PROPERTY,
            Self::LoserDropsAll => NO_NEEDLESS_LOSS_PROPERTY,
            Self::NoTimers => PROGRESS_PROPERTY,
            Self::OwnersAreDeaf => ONE_WRITER_PROPERTY,
        }
    }
}

#[derive(Clone, Copy, Debug)]
struct Config {
    nodes: usize,
    replicas: usize,
    policy: PartitionPolicy,
    write_acks: usize,
    is_whole_database: bool,
    bounds: ExplorationBudget,
    planted: Option<InjectedBug>,
}

/// How many more faults, client writes and deviations (reordered or lost messages, early timers) a run may have.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct ExplorationBudget(u8, u8, u8);

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct State {
    world: World,
    left: ExplorationBudget,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Action {
    Usual(Move),
    Deviate(Move),
    Lose(Link),
    Set(usize),
    Delete(usize),
    Crash(usize),
    Freeze(usize),
    Leave(usize),
    Cut(NodeSet),
    Heal,
}

impl Model for Config {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State { world: World::new(self), left: self.bounds }]
    }

    fn actions(
        &self,
        State { world, left: ExplorationBudget(faults, writes, deviations) }: &State,
        actions: &mut Vec<Action>,
    ) {
        let mut prompt = world.immediate_moves(self);
        let timed = world.timed_moves(self);

        if *deviations > 0 {
            let lost = prompt.iter().filter_map(|next| if let Move::Deliver(link) = next { Some(*link) } else { None });
            actions.extend(lost.filter(|(is_control, ..)| *is_control).map(Action::Lose));
        }
        if prompt.is_empty() {
            actions.extend(timed.into_iter().map(Action::Usual));
        } else {
            actions.push(Action::Usual(prompt.remove(0)));
            actions.extend(prompt.into_iter().chain(timed).filter(|_| *deviations > 0).map(Action::Deviate));
        }

        for at in world.running().filter(|at| *writes > 0 && world.may_write(self, *at)) {
            actions.extend([Action::Set(at), Action::Delete(at)]);
        }

        let is_whole = world.cut | world.frozen == 0;
        actions.extend((!is_whole).then_some(Action::Heal));
        if *faults > 0 && world.running().count() > 1 {
            actions.extend(world.running().map(Action::Crash));
            actions.extend(world.running().filter(|_| is_whole).map(Action::Freeze));
            actions.extend(world.running().filter(|_| world.leaving == 0).map(Action::Leave));
            let is_side = |side: &NodeSet| side & world.crashed == 0 && side.count_ones() as usize * 2 <= self.nodes;
            actions.extend((1..1 << self.nodes).filter(|side| is_whole && is_side(side)).map(Action::Cut));
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let State { mut world, left: ExplorationBudget(mut faults, mut writes, mut deviations) } = state.clone();
        match &action {
            Action::Usual(next) | Action::Deviate(next) => world.make_move(self, next),
            Action::Lose(link) => world.drop_next_packet(*link),
            Action::Set(at) | Action::Delete(at) => world.write(self, *at, matches!(action, Action::Set(_))),
            Action::Crash(node) => {
                world.faulty |= 1 << node;
                world.crash(*node);
            }
            Action::Leave(node) => world.leaving = 1 << node,
            Action::Freeze(node) => world.frozen = 1 << node,
            Action::Cut(side) => world.cut = *side,
            Action::Heal => world.heal(self),
        }
        world.faulty |= world.cut | world.frozen;

        deviations -= u8::from(matches!(action, Action::Deviate(_) | Action::Lose(_)));
        writes -= u8::from(matches!(action, Action::Set(_) | Action::Delete(_)));
        faults -= u8::from(matches!(action, Action::Crash(_) | Action::Freeze(_) | Action::Leave(_) | Action::Cut(_)));
        Some(State { world, left: ExplorationBudget(faults, writes, deviations) })
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let holds = |config: &Self, state: &State| {
            let is_sought = |property| config.planted.is_none_or(|planted| planted.violated_property() == property);
            !config.violation(&state.world).is_some_and(is_sought)
        };
        vec![Property::always("all four properties", holds)]
    }
}

impl Config {
    /// Returns a property that is violated now, or after all faults are healed. While messages or events are pending,
    /// only stale reads and a second writer after one crash are checked; later states cover the rest.
    fn violation(&self, world: &World) -> Option<&'static str> {
        // Checked in every state: a node that was frozen must not return a value that was replaced meanwhile.
        let reads_old = |at: usize| {
            let has_slept =
                |number| acknowledged_writes_after(world, number).any(|write| contains_node(write.sleepers, at));
            world.executes_commands(at) && world.nodes[at].storage.value.is_some_and(has_slept)
        };
        if (world.faulty & !world.crashed).count_ones() == 1 && world.running().any(reads_old) {
            return Some(NO_STALE_VALUE_PROPERTY);
        }

        // Also checked in every state: a single crash never leads to two writers, not even for a moment.
        let is_single_crash = world.faulty == world.crashed && world.crashed.count_ones() == 1 && world.leaving == 0;
        if is_single_crash && world.running().filter(|at| world.executes_commands(*at)).count() > 1 {
            return Some(ONE_WRITER_PROPERTY);
        }

        if !world.immediate_moves(self).is_empty() {
            return None;
        }

        let mut world = world.clone();
        world.run_until_stable(self);
        if world.running().filter(|at| world.has_quorum(*at) && world.nodes[*at].storage.is_serving()).count() > 1 {
            return Some(ONE_WRITER_PROPERTY);
        }

        world.heal(self);
        world.run_until_stable(self);
        if world.crashed != 0 {
            world.forgotten = world.crashed;
            world.running().for_each(|at| world.step_node(self, at, Input::Members));
            world.run_until_stable(self);
        }
        if !world.is_settled(self) {
            return Some(PROGRESS_PROPERTY);
        }

        let data = &world.nodes[world.running().next()?].storage;
        let is_outdated = |number| acknowledged_writes_after(&world, number).next().is_some();
        if data.value.is_some_and(is_outdated) {
            return Some(NO_STALE_VALUE_PROPERTY);
        }

        let faulty = (0..self.nodes).filter(|node| contains_node(world.faulty, *node)).count();
        let is_deleted = (1..).zip(&world.writes).any(|(number, write)| write.value.is_none() && !is_outdated(number));
        // Allow a lost key if two faults can occur. A returning node drops the keys in which it differs from the owner,
        // and a second fault may strike before the owner has sent them again.
        let may_differ = self.bounds.0 > 1 && world.writes.iter().any(|write| write.acknowledged.is_none());
        let lacks_write = faulty <= self.write_acks
            && (faulty == 0 || world.leaving == 0)
            && data.value.is_none()
            && !is_deleted
            && !may_differ;
        // Only the nodes that stay can hold replicas.
        let replicas = self.replicas.min(self.nodes - 1 - world.leaving.count_ones() as usize);
        (faulty <= replicas && !data.has_old || lacks_write).then_some(NO_NEEDLESS_LOSS_PROPERTY)
    }

    /// Returns the violated property with the actions that lead to the violation.
    fn find_counterexample(self) -> Option<(&'static str, Vec<Action>, World)> {
        let checker = self.checker().threads(2).spawn_bfs().join();
        eprintln!("{self:?}: {} states, {} steps deep", checker.unique_state_count(), checker.max_depth());
        let path = checker.discoveries().into_values().next()?;
        let world = path.last_state().world.clone();
        Some((self.violation(&world)?, path.into_actions(), world))
    }
}

/// The acknowledged writes that began after write `number` was acknowledged. Number 0 is the key's initial value.
fn acknowledged_writes_after(world: &World, number: u8) -> impl Iterator<Item = &Write> {
    let ended = if number == 0 { Some(0) } else { world.writes[usize::from(number) - 1].acknowledged };
    let later = ended.map_or(&[][..], |ended| &world.writes[ended.into()..]);
    later.iter().filter(|write| write.acknowledged.is_some() && !write.is_excused)
}

fn check_all_configurations(nodes: usize, replicas: usize, bounds: ExplorationBudget) {
    for (policy, write_acks, is_whole_database) in
        [(Available, 0, false), (Available, 0, true), (Available, 1, false), (Majority, 0, false), (Majority, 1, true)]
    {
        if let Some(found) = (Config { nodes, replicas, policy, write_acks, is_whole_database, bounds, planted: None })
            .find_counterexample()
        {
            let (property, actions, world) = found;
            panic!("{property} does not hold after {actions:?}: {world:?}");
        }
    }
}

#[test]
fn properties_hold_for_two_nodes() {
    check_all_configurations(2, 1, ExplorationBudget(2, 1, 0));
    check_all_configurations(2, 1, ExplorationBudget(1, 2, 1));
}

#[test]
fn properties_hold_for_three_nodes() {
    check_all_configurations(3, 1, ExplorationBudget(1, 1, 1));
    check_all_configurations(3, 2, ExplorationBudget(1, 1, 1));
}

/// Explores only the first steps of runs with two faults, in which the second comes while the first is being handled.
#[test]
fn properties_hold_just_after_two_faults_among_three_nodes() {
    for policy in [Available, Majority] {
        let bounds = ExplorationBudget(2, 1, 0);
        let config =
            Config { nodes: 3, replicas: 1, policy, write_acks: 0, is_whole_database: false, bounds, planted: None };
        config.checker().target_max_depth(14).spawn_bfs().join().assert_properties();
    }
}

#[test]
fn properties_hold_for_four_nodes() {
    check_all_configurations(4, 1, ExplorationBudget(1, 1, 0));
}

/// Explores the first steps of a failover among three replicas. Their reports can arrive between the new owner's first
/// effect and its row.
#[test]
fn properties_hold_just_after_a_fault_among_three_replicas() {
    let policy = Available;
    let bounds = ExplorationBudget(1, 1, 1);
    let config =
        Config { nodes: 4, replicas: 3, policy, write_acks: 0, is_whole_database: false, bounds, planted: None };
    config.checker().target_max_depth(20).spawn_bfs().join().assert_properties();
}

#[test]
#[ignore = ".ci/ignored large"]
fn properties_hold_within_larger_bounds() {
    check_all_configurations(2, 1, ExplorationBudget(2, 1, 1));
    check_all_configurations(3, 2, ExplorationBudget(2, 1, 0));
    check_all_configurations(3, 1, ExplorationBudget(2, 1, 0));
    check_all_configurations(4, 1, ExplorationBudget(1, 2, 0));
    check_all_configurations(3, 1, ExplorationBudget(1, 2, 1));
}

#[test]
fn planted_errors_are_found() {
    for (planted, nodes, write_acks, bounds) in [
        (InjectedBug::NoMerge, 3, 0, ExplorationBudget(1, 1, 0)),
        (InjectedBug::LoserDropsAll, 2, 0, ExplorationBudget(2, 0, 0)),
        (InjectedBug::WholeSlotStays, 2, 0, ExplorationBudget(2, 1, 0)),
        (InjectedBug::NoTimers, 2, 0, ExplorationBudget(1, 0, 1)),
        (InjectedBug::OwnersAreDeaf, 3, 0, ExplorationBudget(1, 0, 0)),
    ] {
        let config = Config {
            nodes,
            replicas: 1,
            policy: Available,
            write_acks,
            is_whole_database: planted == InjectedBug::WholeSlotStays,
            bounds,
            planted: Some(planted),
        };
        assert_eq!(config.find_counterexample().map(|found| found.0), Some(planted.violated_property()), "{planted:?}");
    }
}
