package main

import (
	"maps"
	"slices"
	"strings"

	"causeway/internal/annotations"
	"causeway/internal/installopt"
	"causeway/internal/kinds"
	"causeway/internal/ports"
	"causeway/internal/version"
)

// A setting is a row of one of the tables that have a Since.
type setting struct{ kind, name, since string }

func allSettings() (all []setting) {
	for _, o := range installopt.All {
		names := strings.Fields(code("--", o.Flag) + " " + code("", o.Value))
		all = append(all, setting{"[Install option](install-options.md)", strings.Join(names, ", "), o.Since})
	}
	for _, a := range annotations.All() {
		const kind = "[Annotation](annotations.md)"
		all = append(all, setting{kind, code("", a.Name), a.Since})
		for _, value := range slices.Sorted(maps.Keys(a.Added)) {
			all = append(all, setting{kind, code(a.Name+": ", value), a.Added[value]})
		}
	}
	for _, k := range kinds.All {
		all = append(all, setting{"Resource", code("", k.Name), k.Since})
		for _, f := range k.Added {
			all = append(all, setting{"Field", code(k.Name+".", f.Path), f.Since})
		}
	}
	for _, p := range ports.All {
		all = append(all, setting{"[Port](ports.md)", code("", p.Number), p.Since})
	}
	return all
}

// newSettings lists the settings that the previous release lacks. The other
// tables name no versions, because only an upgrade or a rollback needs them.
func newSettings(string) (string, error) {
	var rows strings.Builder
	for _, s := range allSettings() {
		if version.After(s.since, version.Previous) {
			rows.WriteString("| " + s.kind + " | " + s.name + " |\n")
		}
	}

	if rows.Len() == 0 {
		return version.Number + " has no new settings.\n", nil
	}
	return "| Kind | Setting |\n|---|---|\n" + rows.String(), nil
}
