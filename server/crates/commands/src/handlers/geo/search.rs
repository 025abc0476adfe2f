//! GEOSEARCH, GEORADIUS and their variants: parses the arguments, finds the members, and returns or stores them.

use std::cmp::Ordering;

use rondache_protocol::resp::writer::ReplyWriter;
use rondache_request::{
    args::Args,
    error::{CommandError, CommandResult},
};
use rondache_store::{
    types::{
        geo::{Polygon, Position, Search, Shape, Unit},
        limits::EncodingLimits,
        zset::{ScoreRange, ZSet},
    },
    util::number::parse_f64,
};

use super::{parse_position, parse_unit, reply_distance, reply_position};
use crate::handlers::{ctx::Ctx, zset::store_zset_result};

/// `GEORADIUS key longitude latitude radius unit [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT count [ANY]] [ASC|DESC]
/// [STORE key|STOREDIST key]`
pub(super) fn georadius(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    run_search(ctx, args, SearchCommand::Around { may_store: true })
}

/// As [`georadius`], without STORE.
pub(super) fn georadius_ro(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    run_search(ctx, args, SearchCommand::Around { may_store: false })
}

/// `GEORADIUSBYMEMBER key member radius unit …`, with the options of [`georadius`].
pub(super) fn georadiusbymember(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    run_search(ctx, args, SearchCommand::AroundMember { may_store: true })
}

/// As [`georadiusbymember`], without STORE.
pub(super) fn georadiusbymember_ro(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    run_search(ctx, args, SearchCommand::AroundMember { may_store: false })
}

/// `GEOSEARCH key FROMMEMBER member|FROMLONLAT longitude latitude BYRADIUS radius unit|BYBOX width height unit
/// [ASC|DESC] [COUNT count [ANY]] [WITHCOORD] [WITHDIST] [WITHHASH]`
///
/// The option `BYPOLYGON count longitude latitude …` takes the place of both centre and shape.
pub(super) fn geosearch(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    run_search(ctx, args, SearchCommand::Search)
}

/// `GEOSEARCHSTORE destination source …`, with the options of [`geosearch`] and STOREDIST.
pub(super) fn geosearchstore(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    run_search(ctx, args, SearchCommand::SearchStore)
}

/// A member inside the search area.
#[derive(Clone, Copy, Debug)]
struct FoundMember<'s> {
    member: &'s [u8],
    score: f64,
    position: Position,
    distance_m: f64,
}

fn run_search(ctx: &mut Ctx<'_, '_>, args: &Args<'_>, form: SearchCommand) -> CommandResult {
    let source = ctx.key(args, form.source_key_index());
    let set = ctx.ks.read_collection::<ZSet>(&source)?;
    let wanted = SearchArgs::parse(args, form, set.as_deref())?;
    let places = set.as_deref().map(|set| find_members(set, &wanted)).unwrap_or_default();
    let Some(destination_at) = wanted.destination_at else {
        reply_found_members(&mut ctx.reply, &places, &wanted);
        return Ok(());
    };
    let found = to_sorted_set(&places, &wanted, &ctx.settings.encoding);
    let destination = ctx.key(args, destination_at);
    store_zset_result(ctx, &destination, found, if form.is_geosearch() { "geosearchstore" } else { "georadiusstore" });
    Ok(())
}

/// The members within the shape, sorted and limited as requested.
fn find_members<'s>(set: &'s ZSet, wanted: &SearchArgs) -> Vec<FoundMember<'s>> {
    match (&wanted.polygon, wanted.center.zip(wanted.shape)) {
        (Some(polygon), _) => {
            find_in_score_ranges(set, wanted, &polygon.score_ranges(), |at| polygon.distance_if_inside(at))
        }
        (None, Some((center, shape))) => {
            let search = Search { center, shape };
            find_in_score_ranges(set, wanted, &search.score_ranges(), |at| search.distance_if_inside(at))
        }
        (None, None) => Vec::new(),
    }
}

fn find_in_score_ranges<'s>(
    set: &'s ZSet,
    wanted: &SearchArgs,
    ranges: &[ScoreRange],
    distance_if_inside: impl Fn(Position) -> Option<f64>,
) -> Vec<FoundMember<'s>> {
    let enough = if wanted.any { wanted.count } else { usize::MAX };
    let mut places: Vec<FoundMember<'s>> = ranges
        .iter()
        .flat_map(|range| set.range(set.ranks_in_score_range(range), false))
        .filter_map(|(member, score)| {
            let position = Position::from_score(score);
            let distance_m = distance_if_inside(position)?;
            Some(FoundMember { member, score, position, distance_m })
        })
        .take(enough)
        .collect();

    let count = if wanted.count == 0 { places.len() } else { wanted.count.min(places.len()) };
    // COUNT without an order returns the nearest members, unless ANY is set.
    let order = wanted.order.or((wanted.count > 0 && !wanted.any).then_some(DistanceOrder::Nearest));
    if let Some(order) = order {
        partial_sort_by_distance(&mut places, count, order);
    }
    places.truncate(count);
    places
}

/// Moves the `count` nearest (or farthest) members to the front, sorted by distance.
fn partial_sort_by_distance(places: &mut [FoundMember<'_>], count: usize, order: DistanceOrder) {
    let compare = |a: &FoundMember<'_>, b: &FoundMember<'_>| -> Ordering {
        let nearest_first = a.distance_m.total_cmp(&b.distance_m);
        if order == DistanceOrder::Nearest { nearest_first } else { nearest_first.reverse() }
    };
    if let Some(last) = count.checked_sub(1)
        && count < places.len()
    {
        places.select_nth_unstable_by(last, compare);
    }
    places[..count].sort_by(compare);
}

fn reply_found_members(reply: &mut ReplyWriter<'_>, places: &[FoundMember<'_>], wanted: &SearchArgs) {
    let options = [wanted.with_distance, wanted.with_hash, wanted.with_position];
    let option_count = options.into_iter().filter(|&is_set| is_set).count();

    reply.array(places.len());
    for place in places {
        if option_count > 0 {
            reply.array(option_count + 1);
        }
        reply.bulk(place.member);
        if wanted.with_distance {
            reply_distance(reply, place.distance_m, wanted.unit);
        }
        if wanted.with_hash {
            reply.integer(place.score as i64);
        }
        if wanted.with_position {
            reply_position(reply, place.position);
        }
    }
}

fn to_sorted_set(places: &[FoundMember<'_>], wanted: &SearchArgs, limits: &EncodingLimits) -> ZSet {
    let mut set = ZSet::new();
    for place in places {
        let score = if wanted.stores_distance { place.distance_m / wanted.unit.metres() } else { place.score };
        set.insert(place.member, score, limits);
    }
    set
}

/// Which of the geo search commands is running.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SearchCommand {
    /// GEORADIUS, or GEORADIUS_RO, which cannot store.
    Around { may_store: bool },
    /// GEORADIUSBYMEMBER, or GEORADIUSBYMEMBER_RO, which cannot store.
    AroundMember { may_store: bool },
    /// GEOSEARCH
    Search,
    /// GEOSEARCHSTORE
    SearchStore,
}

impl SearchCommand {
    fn source_key_index(self) -> usize {
        if self == Self::SearchStore { 2 } else { 1 }
    }

    fn first_option_index(self) -> usize {
        match self {
            Self::Around { .. } => 6,
            Self::AroundMember { .. } => 5,
            Self::Search => 2,
            Self::SearchStore => 3,
        }
    }

    fn is_geosearch(self) -> bool {
        matches!(self, Self::Search | Self::SearchStore)
    }

    fn accepts_store_option(self) -> bool {
        matches!(self, Self::Around { may_store: true } | Self::AroundMember { may_store: true })
    }
}

/// The order of the result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DistanceOrder {
    Nearest,
    Farthest,
}

/// The parsed arguments of a search.
#[derive(Clone, Debug)]
struct SearchArgs {
    /// `None` with `BYPOLYGON`, or if the centre is a member of a key that does not exist.
    center: Option<Position>,
    /// `None` with `BYPOLYGON`, or if the key of GEORADIUSBYMEMBER does not exist.
    shape: Option<Shape>,
    /// The area of `BYPOLYGON`, which replaces centre and shape.
    polygon: Option<Polygon>,
    /// The unit of the distances in the result.
    unit: Unit,
    with_distance: bool,
    with_hash: bool,
    with_position: bool,
    order: Option<DistanceOrder>,
    /// The largest number of results. 0: all.
    count: usize,
    /// `ANY`: stop at the first `count` matches, which need not be the nearest.
    any: bool,
    /// The index of the argument that names the key for the result.
    destination_at: Option<usize>,
    /// Whether distances are stored as scores.
    stores_distance: bool,
}

impl SearchArgs {
    /// Parses the arguments of a search. `set` is the value of the source key, if it exists.
    fn parse(args: &Args<'_>, form: SearchCommand, set: Option<&ZSet>) -> Result<Self, CommandError> {
        let found = Self {
            center: None,
            shape: None,
            polygon: None,
            unit: Unit::Metres,
            with_distance: false,
            with_hash: false,
            with_position: false,
            order: None,
            count: 0,
            any: false,
            destination_at: (form == SearchCommand::SearchStore).then_some(1),
            stores_distance: false,
        };

        let mut parser = SearchArgsParser { args, form, set, at: form.first_option_index(), center_kind: None, found };
        parser.parse_positional_args()?;
        while parser.at < args.len() {
            if !(parser.parse_flag() || parser.parse_count_or_store()? || parser.parse_center_or_shape()?) {
                return Err(CommandError::Syntax);
            }
            parser.at += 1;
        }

        parser.check_option_combination()?;
        Ok(parser.found)
    }
}

/// The kind of centre that GEOSEARCH was given.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CenterKind {
    Member,
    Position,
}

struct SearchArgsParser<'p, 'a> {
    args: &'p Args<'a>,
    form: SearchCommand,
    set: Option<&'p ZSet>,
    /// The index of the argument that is being parsed. After an option with values, it is that of the last value.
    at: usize,
    center_kind: Option<CenterKind>,
    found: SearchArgs,
}

impl SearchArgsParser<'_, '_> {
    /// Parses centre and radius of the GEORADIUS commands, which precede the options.
    fn parse_positional_args(&mut self) -> CommandResult {
        let radius_at = self.at.saturating_sub(2);
        match self.form {
            SearchCommand::Around { .. } => self.found.center = Some(parse_position(self.args, 2)?),
            // As in Redis, a missing key is not an error, and the radius is not checked then.
            SearchCommand::AroundMember { .. } if self.set.is_none() => return Ok(()),
            SearchCommand::AroundMember { .. } => self.found.center = self.member_position(2)?,
            SearchCommand::Search | SearchCommand::SearchStore => return Ok(()),
        }
        self.parse_circle(radius_at)
    }

    /// The position of the member at an argument. `None` if the key does not exist.
    fn member_position(&self, at: usize) -> Result<Option<Position>, CommandError> {
        let Some(set) = self.set else { return Ok(None) };
        let member = self.args.get(at);
        let missing = || CommandError::err(format_args!("member {} does not exist", member.escape_ascii()));
        let score = set.score(member).ok_or_else(missing)?;
        Ok(Some(Position::from_score(score)))
    }

    fn parse_circle(&mut self, at: usize) -> CommandResult {
        let (radius_m, unit) = parse_radius(self.args, at)?;
        self.found.shape = Some(Shape::Circle { radius_m });
        self.found.unit = unit;
        Ok(())
    }

    fn current_arg_is(&self, word: &str) -> bool {
        self.args.is(self.at, word)
    }

    /// Whether the present argument is `word`, and at least `values` arguments follow it.
    fn is_option_with_values(&self, word: &str, values: usize) -> bool {
        self.at + values < self.args.len() && self.current_arg_is(word)
    }

    /// Parses an option without a value. Returns whether the argument was one.
    fn parse_flag(&mut self) -> bool {
        if self.current_arg_is("withdist") {
            self.found.with_distance = true;
        } else if self.current_arg_is("withhash") {
            self.found.with_hash = true;
        } else if self.current_arg_is("withcoord") {
            self.found.with_position = true;
        } else if self.current_arg_is("any") {
            self.found.any = true;
        } else if self.current_arg_is("asc") {
            self.found.order = Some(DistanceOrder::Nearest);
        } else if self.current_arg_is("desc") {
            self.found.order = Some(DistanceOrder::Farthest);
        } else if self.form == SearchCommand::SearchStore && self.current_arg_is("storedist") {
            self.found.stores_distance = true;
        } else {
            return false;
        }
        true
    }

    /// Parses COUNT, or a STORE option of the GEORADIUS commands. Returns whether the argument was such an option.
    fn parse_count_or_store(&mut self) -> Result<bool, CommandError> {
        if self.is_option_with_values("count", 1) {
            let count = self.args.integer(self.at + 1)?;
            let count = usize::try_from(count).ok().filter(|&count| count > 0);
            self.found.count = count.ok_or(CommandError::coded("ERR COUNT must be > 0"))?;
        } else if self.form.accepts_store_option()
            && (self.is_option_with_values("store", 1) || self.is_option_with_values("storedist", 1))
        {
            self.found.destination_at = Some(self.at + 1);
            self.found.stores_distance = self.current_arg_is("storedist");
        } else {
            return Ok(false);
        }

        self.at += 1;
        Ok(true)
    }

    /// Parses a centre or shape option of the GEOSEARCH commands. Returns whether the argument was such an option.
    fn parse_center_or_shape(&mut self) -> Result<bool, CommandError> {
        if !self.form.is_geosearch() || self.found.polygon.is_some() {
            return Ok(false);
        }

        let is_box = matches!(self.found.shape, Some(Shape::Box { .. }));
        let is_circle = matches!(self.found.shape, Some(Shape::Circle { .. }));
        if self.center_kind != Some(CenterKind::Position) && self.is_option_with_values("frommember", 1) {
            self.found.center = self.member_position(self.at + 1)?;
            self.center_kind = Some(CenterKind::Member);
            self.at += 1;
        } else if self.center_kind != Some(CenterKind::Member) && self.is_option_with_values("fromlonlat", 2) {
            self.found.center = Some(parse_position(self.args, self.at + 1)?);
            self.center_kind = Some(CenterKind::Position);
            self.at += 2;
        } else if !is_box && self.is_option_with_values("byradius", 2) {
            self.parse_circle(self.at + 1)?;
            self.at += 2;
        } else if !is_circle && self.is_option_with_values("bybox", 3) {
            let (width_m, height_m, unit) = parse_width_and_height(self.args, self.at + 1)?;
            self.found.shape = Some(Shape::Box { width_m, height_m });
            self.found.unit = unit;
            self.at += 3;
        } else if self.center_kind.is_none() && self.found.shape.is_none() && self.is_option_with_values("bypolygon", 2)
        {
            self.parse_polygon()?;
        } else {
            return Ok(false);
        }

        Ok(true)
    }

    fn parse_polygon(&mut self) -> CommandResult {
        let count = self.args.integer_at_least(self.at + 1, i64::MIN, "ERR invalid number of vertices")?;
        let first = self.at + 2;
        let count = usize::try_from(count).ok().filter(|count| (3..=(self.args.len() - first) / 2).contains(count));
        let count = count.ok_or(CommandError::coded("ERR GEOSEARCH BYPOLYGON must have at least 3 vertices"))?;
        let corners = (0..count).map(|nth| parse_position(self.args, first + 2 * nth));
        self.found.polygon = Some(Polygon::new(corners.collect::<Result<_, _>>()?));
        self.at += 1 + 2 * count;
        Ok(())
    }

    fn check_option_combination(&self) -> CommandResult {
        let found = &self.found;
        if found.destination_at.is_some() && (found.with_distance || found.with_hash || found.with_position) {
            let what =
                if self.form == SearchCommand::SearchStore { "GEOSEARCHSTORE" } else { "STORE option in GEORADIUS" };
            return Err(CommandError::err(format_args!(
                "{what} is not compatible with WITHDIST, WITHHASH and WITHCOORD options"
            )));
        }

        let missing = if !self.form.is_geosearch() || found.polygon.is_some() {
            None
        } else if self.center_kind.is_none() {
            Some("FROMMEMBER or FROMLONLAT")
        } else if found.shape.is_none() {
            Some("BYRADIUS, BYBOX and BYPOLYGON")
        } else {
            None
        };
        if let Some(missing) = missing {
            let name = String::from_utf8_lossy(self.args.get(0));
            return Err(CommandError::err(format_args!("exactly one of {missing} can be specified for {name}")));
        }

        if found.any && found.count == 0 {
            return Err(CommandError::coded("ERR the ANY argument requires COUNT argument"));
        }
        Ok(())
    }
}

/// The radius at `at` in metres, and the unit after it.
fn parse_radius(args: &Args<'_>, at: usize) -> Result<(f64, Unit), CommandError> {
    let radius = parse_f64(args.get(at)).ok_or(CommandError::coded("ERR need numeric radius"))?;
    if radius < 0.0 {
        return Err(CommandError::coded("ERR radius cannot be negative"));
    }
    let unit = parse_unit(args, at + 1)?;
    Ok((radius * unit.metres(), unit))
}

/// The width at `at` and the height after it, in metres, and their unit.
fn parse_width_and_height(args: &Args<'_>, at: usize) -> Result<(f64, f64, Unit), CommandError> {
    let width = parse_f64(args.get(at)).ok_or(CommandError::coded("ERR need numeric width"))?;
    let height = parse_f64(args.get(at + 1)).ok_or(CommandError::coded("ERR need numeric height"))?;
    if width < 0.0 || height < 0.0 {
        return Err(CommandError::coded("ERR height or width cannot be negative"));
    }
    let unit = parse_unit(args, at + 2)?;
    Ok((width * unit.metres(), height * unit.metres(), unit))
}
