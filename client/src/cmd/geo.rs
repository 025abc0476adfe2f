//! Commands for geo indexes, whose members have a longitude and a latitude in degrees.

use super::commands;
use crate::{Cmd, GeoSearch, GeoUnit, ToArg, ToArgs};

commands! {
    /// Sets the position of a member, and returns how many members are new: 0 or 1.
    geoadd(key: impl ToArg, longitude: f64, latitude: f64, member: impl ToArg) -> u64 =
        Cmd::new("GEOADD").arg(key).arg(longitude).arg(latitude).arg(member);
    /// Sets the positions of several members, each as longitude, latitude and member. Returns how many members are new.
    geoadd_many(key: impl ToArg, members: impl IntoIterator<Item = (f64, f64, impl ToArg)>) -> u64 =
        members.into_iter().fold(Cmd::new("GEOADD").arg(key), |cmd, (longitude, latitude, member)| {
            cmd.arg(longitude).arg(latitude).arg(member)
        });
    /// Returns the positions of members as longitude and latitude, or `None` for missing members.
    geopos(key: impl ToArg, members: impl ToArgs) -> Vec<Option<(f64, f64)>> =
        Cmd::new("GEOPOS").arg(key).add_args(members);
    /// Returns the distance between two members, or `None` if one is missing.
    geodist(key: impl ToArg, a: impl ToArg, b: impl ToArg, unit: GeoUnit) -> Option<f64> =
        Cmd::new("GEODIST").arg(key).arg(a).arg(b).arg(unit);
    /// Returns the geohashes of members, or `None` for missing members.
    geohash(key: impl ToArg, members: impl ToArgs) -> Vec<Option<String>> =
        Cmd::new("GEOHASH").arg(key).add_args(members);
    /// Returns the members in an area.
    geosearch<T>(key: impl ToArg, search: GeoSearch) -> Vec<T> = search.add_to(Cmd::new("GEOSEARCH").arg(key));
    /// Like [`geosearch`], but also returns the distances from the centre, in the unit of the area.
    geosearch_with_distances<T>(key: impl ToArg, search: GeoSearch) -> Vec<(T, f64)> =
        search.add_to(Cmd::new("GEOSEARCH").arg(key)).arg("WITHDIST");
    /// Stores the result of [`geosearch`] as a geo index in the same slot, and returns the number of its members.
    geosearch_store(to: impl ToArg, from: impl ToArg, search: GeoSearch) -> u64 =
        search.add_to(Cmd::new("GEOSEARCHSTORE").arg(to).arg(from));
}
