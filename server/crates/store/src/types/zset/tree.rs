//! An order-statistic B+tree over (score, member id).
//!
//! The tree stores scores and ids only. It cannot order entries with equal scores, because it does not know their
//! members. So every operation takes a [`OrderPosition`], which decides for each entry whether it is before that place
//! in the order.
//!
//! A leaf fills one allocator size class. An inner node stores the first entry and the entry count of each child. So a
//! search reads only one leaf, and finds a rank by adding up the counts of the children that it skips.

/// The most entries in a leaf. With its length field a leaf then takes 768 bytes, exactly one allocator size class.
const LEAF_CAPACITY: usize = 63;
/// Children of an inner node.
const INNER_CAPACITY: usize = 64;

/// The most entries per leaf when a tree is built from sorted entries. The rest of each leaf is room for insertions.
const BULK_LOAD_LEAF_LEN: usize = 48;

/// A score and the id of the member that has it.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct ScoredId {
    pub(super) score: f64,
    pub(super) id: u32,
}

/// A position between two entries of the order.
pub(super) trait OrderPosition {
    /// Whether this position comes after the entry with this score and id.
    fn is_after_entry(&self, score: f64, id: u32) -> bool;

    /// The number of entries of a sorted run that are before this position.
    fn count_entries_before(&self, scores: &[f64], ids: &[u32]) -> usize {
        partition_point_between(0, scores.len().min(ids.len()), |at| self.is_after_entry(scores[at], ids[at]))
    }
}

/// A predicate defines a position if it is true for all entries up to some point, and false for the rest. That point is
/// the position.
impl<F: Fn(f64, u32) -> bool> OrderPosition for F {
    fn is_after_entry(&self, score: f64, id: u32) -> bool {
        self(score, id)
    }
}

/// The position after all lower scores, and after those entries with the same score for which `ties` holds.
pub(super) struct ScorePosition<F> {
    pub(super) score: f64,
    pub(super) ties: F,
}

impl<F: Fn(u32) -> bool> OrderPosition for ScorePosition<F> {
    fn is_after_entry(&self, score: f64, id: u32) -> bool {
        score < self.score || (score == self.score && (self.ties)(id))
    }

    /// Counts all lower scores instead of using a binary search. For the few dozen entries of a tree node, counting is
    /// faster: the compiler generates branch-free vector code, and the CPU waits for its cache misses in
    /// parallel.
    fn count_entries_before(&self, scores: &[f64], ids: &[u32]) -> usize {
        let lower: u64 = scores.iter().map(|&score| u64::from(score < self.score)).sum();
        let lower = lower as usize;
        if scores.get(lower).is_none_or(|&score| score != self.score) {
            return lower;
        }
        partition_point_between(lower, scores.len().min(ids.len()), |at| self.is_after_entry(scores[at], ids[at]))
    }
}

/// Divides `0..len` into as few ranges of at most `len_max` as possible, of about equal length.
fn split_evenly(len: usize, len_max: usize) -> impl Iterator<Item = std::ops::Range<usize>> {
    let count = len.div_ceil(len_max);
    (0..count).map(move |group| len * group / count..len * (group + 1) / count)
}

/// The first index from `low` to `high` for which `holds` is false.
fn partition_point_between(mut low: usize, mut high: usize, holds: impl Fn(usize) -> bool) -> usize {
    while low < high {
        let middle = low.midpoint(high);
        if holds(middle) {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    low
}

#[derive(Clone, Debug)]
pub(super) struct Leaf {
    scores: [f64; LEAF_CAPACITY],
    ids: [u32; LEAF_CAPACITY],
    len: u32,
}

#[derive(Clone, Debug, Default)]
pub(super) struct InnerNode {
    /// The score of the first entry of each child.
    scores: Vec<f64>,
    /// The id of the first entry of each child.
    ids: Vec<u32>,
    /// The number of entries below each child.
    sizes: Vec<u32>,
    children: Vec<Node>,
}

/// A subtree.
#[derive(Clone, Debug)]
pub(super) enum Node {
    Leaf(Box<Leaf>),
    Inner(Box<InnerNode>),
}

/// The tree; all leaves are at the same depth.
#[derive(Clone, Debug)]
pub(super) struct Tree {
    root: Node,
}

impl Tree {
    pub(super) fn new() -> Self {
        Self { root: Node::Leaf(Leaf::empty()) }
    }

    /// Builds a tree from sorted entries.
    pub(super) fn from_sorted(entries: &[ScoredId]) -> Self {
        let mut level: Vec<Node> = split_evenly(entries.len(), BULK_LOAD_LEAF_LEN)
            .map(|group| {
                let mut leaf = Leaf::empty();
                for (at, entry) in entries[group].iter().enumerate() {
                    leaf.insert_at(at, *entry);
                }
                Node::Leaf(leaf)
            })
            .collect();

        while level.len() > 1 {
            let groups = split_evenly(level.len(), INNER_CAPACITY);
            let mut children = level.into_iter();
            level = groups
                .map(|group| Node::Inner(InnerNode::from_children(children.by_ref().take(group.len()))))
                .collect();
        }
        Self { root: level.pop().unwrap_or_else(|| Node::Leaf(Leaf::empty())) }
    }

    pub(super) fn root(&self) -> &Node {
        &self.root
    }

    /// Inserts an entry at the position `before`.
    pub(super) fn insert(&mut self, entry: ScoredId, before: &impl OrderPosition) {
        if let Some(right) = self.root.insert(entry, before) {
            let left = std::mem::replace(&mut self.root, Node::Inner(Box::default()));
            if let Node::Inner(root) = &mut self.root {
                root.insert_child(0, left);
                root.insert_child(1, right);
            }
        }
    }

    /// Removes the entry just before the position `upto`. That entry must exist.
    pub(super) fn remove(&mut self, upto: &impl OrderPosition) {
        self.root.remove(upto);
        while let Node::Inner(root) = &mut self.root
            && root.children.len() == 1
            && let Some(child) = root.children.pop()
        {
            self.root = child;
        }
    }

    /// Replaces the id of the entry just before the position `upto`.
    pub(super) fn replace_id(&mut self, upto: &impl OrderPosition, id: u32) {
        self.root.replace_id(upto, id);
    }

    /// The number of entries that precede the position `before`.
    pub(super) fn partition_point(&self, before: &impl OrderPosition) -> usize {
        let mut node = &self.root;
        let mut rank = 0;
        loop {
            match node {
                Node::Leaf(leaf) => return rank + leaf.partition_point(before),
                Node::Inner(inner) => {
                    let index = inner.child_for_position(before);
                    rank += inner.entries_before_child(index);
                    node = &inner.children[index];
                }
            }
        }
    }

    /// The id at a rank, counted from the lowest.
    pub(super) fn id_at(&self, rank: usize) -> Option<u32> {
        let mut node = &self.root;
        let mut rest = rank;
        loop {
            match node {
                Node::Leaf(leaf) => return (rest < leaf.len()).then(|| leaf.get(rest).id),
                Node::Inner(inner) => {
                    let (index, below) = inner.child_at_rank(rest);
                    rest -= below;
                    node = inner.children.get(index)?;
                }
            }
        }
    }

    /// Bytes that the tree has allocated.
    pub(super) fn allocated_bytes(&self) -> usize {
        self.root.allocated_bytes()
    }
}

impl Node {
    fn len(&self) -> usize {
        match self {
            Self::Leaf(leaf) => leaf.len as usize,
            Self::Inner(inner) => inner.entries_before_child(inner.sizes.len()),
        }
    }

    fn first(&self) -> ScoredId {
        match self {
            Self::Leaf(leaf) => leaf.get(0),
            Self::Inner(inner) => ScoredId { score: inner.scores[0], id: inner.ids[0] },
        }
    }

    /// Returns the new right sibling if the node was split.
    fn insert(&mut self, entry: ScoredId, before: &impl OrderPosition) -> Option<Self> {
        match self {
            Self::Leaf(leaf) => leaf.insert(entry, before).map(Self::Leaf),
            Self::Inner(inner) => inner.insert(entry, before).map(Self::Inner),
        }
    }

    fn remove(&mut self, upto: &impl OrderPosition) {
        match self {
            Self::Leaf(leaf) => leaf.remove(upto),
            Self::Inner(inner) => inner.remove(upto),
        }
    }

    fn replace_id(&mut self, upto: &impl OrderPosition, id: u32) {
        match self {
            Self::Leaf(leaf) => {
                let at = leaf.partition_point(upto).saturating_sub(1);
                leaf.ids[at] = id;
            }
            Self::Inner(inner) => {
                let index = inner.child_containing(upto);
                inner.children[index].replace_id(upto, id);
                inner.refresh_child_min(index);
            }
        }
    }

    /// The number of entries of a leaf, or of children of an inner node.
    fn fanout(&self) -> usize {
        match self {
            Self::Leaf(leaf) => leaf.len as usize,
            Self::Inner(inner) => inner.children.len(),
        }
    }

    /// Appends the content of `right`, which must have the same depth and must fit.
    fn merge_right_sibling(&mut self, right: Self) {
        match (self, right) {
            (Self::Leaf(left), Self::Leaf(right)) => left.append(&right),
            (Self::Inner(left), Self::Inner(mut right)) => {
                left.scores.append(&mut right.scores);
                left.ids.append(&mut right.ids);
                left.sizes.append(&mut right.sizes);
                left.children.append(&mut right.children);
            }
            _ => debug_assert!(false, "siblings have the same depth"),
        }
    }

    fn allocated_bytes(&self) -> usize {
        match self {
            Self::Leaf(_) => size_of::<Leaf>(),
            Self::Inner(inner) => {
                let per_child = size_of::<ScoredId>() + size_of::<u32>() + size_of::<Self>();
                let below: usize = inner.children.iter().map(Self::allocated_bytes).sum();
                size_of::<InnerNode>() + inner.children.capacity() * per_child + below
            }
        }
    }
}

impl Leaf {
    fn empty() -> Box<Self> {
        Box::new(Self { scores: [0.0; LEAF_CAPACITY], ids: [0; LEAF_CAPACITY], len: 0 })
    }

    pub(super) fn len(&self) -> usize {
        self.len as usize
    }

    pub(super) fn get(&self, at: usize) -> ScoredId {
        ScoredId { score: self.scores[at], id: self.ids[at] }
    }

    fn partition_point(&self, before: &impl OrderPosition) -> usize {
        let len = self.len();
        before.count_entries_before(&self.scores[..len], &self.ids[..len])
    }

    fn insert(&mut self, entry: ScoredId, before: &impl OrderPosition) -> Option<Box<Self>> {
        let at = self.partition_point(before);
        if self.len() < LEAF_CAPACITY {
            self.insert_at(at, entry);
            return None;
        }

        // When appending, keep this leaf full instead of halving it, so that ascending inserts waste no space.
        let kept = if at == LEAF_CAPACITY { LEAF_CAPACITY } else { LEAF_CAPACITY / 2 };
        let mut right = self.split_off(kept);
        if at <= kept && at < LEAF_CAPACITY {
            self.insert_at(at, entry);
        } else {
            right.insert_at(at - kept, entry);
        }
        Some(right)
    }

    fn insert_at(&mut self, at: usize, entry: ScoredId) {
        let len = self.len();
        self.scores.copy_within(at..len, at + 1);
        self.ids.copy_within(at..len, at + 1);
        self.scores[at] = entry.score;
        self.ids[at] = entry.id;
        self.len += 1;
    }

    fn split_off(&mut self, at: usize) -> Box<Self> {
        let mut right = Self::empty();
        let moved = self.len() - at;
        right.scores[..moved].copy_from_slice(&self.scores[at..at + moved]);
        right.ids[..moved].copy_from_slice(&self.ids[at..at + moved]);
        right.len = moved as u32;
        self.len = at as u32;
        right
    }

    fn append(&mut self, right: &Self) {
        let len = self.len();
        let more = right.len();
        self.scores[len..len + more].copy_from_slice(&right.scores[..more]);
        self.ids[len..len + more].copy_from_slice(&right.ids[..more]);
        self.len += right.len;
    }

    fn remove(&mut self, upto: &impl OrderPosition) {
        let len = self.len();
        let found = self.partition_point(upto).checked_sub(1);
        debug_assert!(found.is_some(), "only entries that exist are removed");
        if let Some(at) = found {
            self.scores.copy_within(at + 1..len, at);
            self.ids.copy_within(at + 1..len, at);
            self.len -= 1;
        }
    }
}

impl InnerNode {
    fn from_children(children: impl Iterator<Item = Node>) -> Box<Self> {
        let mut inner = Box::<Self>::default();
        for (at, child) in children.enumerate() {
            inner.insert_child(at, child);
        }
        inner
    }

    pub(super) fn children(&self) -> &[Node] {
        &self.children
    }

    /// The child that holds the entry at a rank of this subtree, and the number of entries before that child.
    pub(super) fn child_at_rank(&self, rank: usize) -> (usize, usize) {
        let mut below = 0;
        for (index, &size) in self.sizes.iter().enumerate() {
            if rank < below + size as usize {
                return (index, below);
            }
            below += size as usize;
        }
        (self.sizes.len(), below)
    }

    /// The index of the child to search or insert in: the last one whose first entry precedes the position `before`.
    fn child_for_position(&self, before: &impl OrderPosition) -> usize {
        before.count_entries_before(&self.scores, &self.ids).saturating_sub(1)
    }

    /// The index of the child that holds the entry just before the position `upto`. That entry must exist.
    fn child_containing(&self, upto: &impl OrderPosition) -> usize {
        self.child_for_position(upto)
    }

    fn entries_before_child(&self, index: usize) -> usize {
        self.sizes[..index].iter().map(|&size| size as usize).sum()
    }

    fn refresh_child_min(&mut self, index: usize) {
        let first = self.children[index].first();
        self.scores[index] = first.score;
        self.ids[index] = first.id;
    }

    /// Reserves room for all children, and for the extra one that exists just before a split.
    fn reserve(&mut self) {
        self.scores.reserve_exact(INNER_CAPACITY + 1);
        self.ids.reserve_exact(INNER_CAPACITY + 1);
        self.sizes.reserve_exact(INNER_CAPACITY + 1);
        self.children.reserve_exact(INNER_CAPACITY + 1);
    }

    fn insert_child(&mut self, at: usize, child: Node) {
        if self.children.capacity() == 0 {
            self.reserve();
        }
        let first = child.first();
        self.scores.insert(at, first.score);
        self.ids.insert(at, first.id);
        self.sizes.insert(at, child.len() as u32);
        self.children.insert(at, child);
    }

    fn remove_child(&mut self, at: usize) -> Node {
        self.scores.remove(at);
        self.ids.remove(at);
        self.sizes.remove(at);
        self.children.remove(at)
    }

    fn insert(&mut self, entry: ScoredId, before: &impl OrderPosition) -> Option<Box<Self>> {
        let index = self.child_for_position(before);
        let split = self.children[index].insert(entry, before);
        self.sizes[index] += 1;
        // Only the first child can get a new first entry.
        if index == 0 {
            self.refresh_child_min(0);
        }

        let right = split?;
        self.sizes[index] = self.children[index].len() as u32;
        self.insert_child(index + 1, right);
        if self.children.len() <= INNER_CAPACITY {
            return None;
        }

        let appended = index + 2 == self.children.len();
        let kept = if appended { INNER_CAPACITY } else { INNER_CAPACITY / 2 };
        Some(self.split_off(kept))
    }

    fn split_off(&mut self, at: usize) -> Box<Self> {
        let mut right = Box::<Self>::default();
        right.reserve();
        right.scores.extend(self.scores.drain(at..));
        right.ids.extend(self.ids.drain(at..));
        right.sizes.extend(self.sizes.drain(at..));
        right.children.extend(self.children.drain(at..));
        right
    }

    fn remove(&mut self, upto: &impl OrderPosition) {
        let index = self.child_containing(upto);
        self.children[index].remove(upto);
        self.sizes[index] -= 1;
        if self.sizes[index] == 0 {
            self.remove_child(index);
            return;
        }
        self.refresh_child_min(index);
        self.merge_child_if_underfull(index);
    }

    /// Merges a child that became small with a neighbour, if the result still has room to grow.
    fn merge_child_if_underfull(&mut self, index: usize) {
        let capacity = match &self.children[index] {
            Node::Leaf(_) => LEAF_CAPACITY,
            Node::Inner(_) => INNER_CAPACITY,
        };
        if self.children[index].fanout() > capacity / 4 {
            return;
        }

        let fits = |left: usize| self.children[left].fanout() + self.children[left + 1].fanout() <= capacity * 3 / 4;
        let left = if index + 1 < self.children.len() && fits(index) {
            index
        } else if index > 0 && fits(index - 1) {
            index - 1
        } else {
            return;
        };

        let right_size = self.sizes[left + 1];
        let right = self.remove_child(left + 1);
        self.children[left].merge_right_sibling(right);
        self.sizes[left] += right_size;
    }
}
