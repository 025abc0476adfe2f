// The Keys view: one key's facts, families, the shield's rules, slow commands and hot keys.

import {
  bar, byId, bytes, compact, count, empty, fill, html, keyName, micros, millis, note, percent, rate, silence, status, table,
  time, wholePercent,
} from "./dom.js";
import { causeBar, mainCause } from "./size.js";

const shareOf = (part, whole) => (whole > 0 ? Math.min(part / whole, 1) : null);
const prefix = (text) => (text === "" ? "all keys" : keyName(text));

export function showKeys(report) {
  fill(byId("keys-notes"), silence(report.silent_members), hiddenNames(report));
  fill(byId("families"), familyTable(report.families));
  fill(byId("rules"), ruleTable(report.rules));
  fill(byId("slow"), slowTable(report.slow));
  fill(byId("hot-keys"), hotKeyTable(report.hot_keys));
}

export function showKey({ name, db, slot, owner, replicas, exists, type, ttl_ms, bytes: size, rule }) {
  fill(byId("key"),
    html("p", {}, html("code", {}, name), exists ? ` is in database ${db}.` : ` does not exist in database ${db}.`),
    facts([
      ...(exists ? [["Type", type], ["Size", bytes(size)], ["TTL", ttl_ms == null ? "none" : `${rate(ttl_ms / 1000)} s`]] : []),
      ["Slot", slot],
      ["Owner", owner ?? "none"],
      ["Replicas", replicas.join(", ") || "none"],
      ["Shield rule", rule == null ? "none" : prefix(rule)],
    ]));
}

function facts(pairs) {
  return html("dl.facts", {}, pairs.map(([term, value]) => html("div", {}, html("dt", {}, term), html("dd", {}, value))));
}

function hiddenNames({ hides_names, hidden_families }) {
  const families = hidden_families > 0 && ` Hidden families: ${count(hidden_families)}.`;
  return (hides_names || families) && note("busy", "Names of keys that your user may not read are hidden.", families);
}

function familyTable(families) {
  if (families.length === 0) return empty("No families to show. They appear when clients use keys.");
  const largest = Math.max(1, ...families.map((family) => family.bytes));
  const title = ({ name, is_shielded }) => [name === "*" ? "other keys" : keyName(name), is_shielded && html("span.tag", {}, "shielded")];
  const ofKeys = (field) => (family) => wholePercent(shareOf(family[field], family.keys));
  const stampedes = ({ stampedes, is_shielded }) => (stampedes > 0 && !is_shielded ? status("warn", count(stampedes)) : count(stampedes));
  return table("Families of keys", families, ({ name }) => name, [
    { title: "Family", cell: title },
    { title: "Memory", isNumber: true, cell: (family) => [bytes(family.bytes), bar([family.bytes / largest, "blue"])] },
    { title: "Keys", isNumber: true, cell: ({ keys }) => compact(keys) },
    { title: "Hits", isNumber: true, cell: ({ hits }) => compact(hits) },
    { title: "Misses", isNumber: true, cell: ({ misses }) => compact(misses) },
    { title: "Hit ratio", isNumber: true, cell: ({ hits, misses }) => percent(shareOf(hits, hits + misses)) },
    { title: "Why keys miss", cell: ({ causes }) => (mainCause(causes) ? [causeBar(causes), mainCause(causes)] : "–") },
    { title: "No TTL", isNumber: true, cell: ofKeys("keys_without_ttl") },
    { title: "Never read", isNumber: true, cell: ofKeys("keys_never_read") },
    { title: "Stampedes", isNumber: true, cell: stampedes, hint: "Several clients missed the same key at once" },
  ]);
}

function ruleTable(rules) {
  if (rules.length === 0) return empty("No rules to show. With a rule of SHIELD SET, a single client loads a missing key.");
  return table("Shield rules", rules, (rule) => rule.prefix, [
    { title: "Prefix", cell: (rule) => prefix(rule.prefix) },
    { title: "Hits", isNumber: true, cell: ({ hits }) => count(hits) },
    { title: "Loads", isNumber: true, cell: ({ loads }) => count(loads) },
    { title: "Loads saved", isNumber: true, cell: ({ saved }) => html("b", {}, count(saved)) },
    { title: "Not prevented", isNumber: true, cell: ({ unleased }) => count(unleased), hint: "Loads by clients without a lease" },
    { title: "Waiting", isNumber: true, cell: ({ waiting }) => count(waiting), hint: "Clients that wait for a load now" },
    { title: "Median load", isNumber: true, cell: ({ loads, load_p50_ms }) => millis(loads > 0 ? load_p50_ms : null) },
  ]);
}

function slowTable(slow) {
  if (slow.length === 0) return empty("No slow commands to show.");
  return table("Slow commands", slow, ({ at_ms, member, duration_us }) => `${at_ms} ${member} ${duration_us}`, [
    { title: "Time", cell: ({ at_ms }) => time(at_ms) },
    { title: "Command", cell: (entry) => [html("code", {}, entry.command), " ", entry.key != null && keyName(entry.key)] },
    { title: "Member", cell: ({ member }) => html("span.name", { title: member }, member) },
    { title: "Duration", isNumber: true, cell: ({ duration_us }) => micros(duration_us) },
  ]);
}

function hotKeyTable(keys) {
  if (keys.length === 0) return empty("No hot keys to show.");
  const button = ({ db, name }) => [html("button.hot-key", { "data-db": db }, keyName(name)), db !== 0 && html("span.tag", {}, `db ${db}`)];
  return table("Hot keys", keys, ({ db, name }) => `${db} ${name}`, [
    { title: "Key", cell: button },
    { title: "Reads/s", isNumber: true, cell: ({ reads_per_s }) => rate(reads_per_s) },
  ]);
}
