package install

import "causeway/internal/helmvalues"

const masqueradeWarning = "unless the values set --masquerade-peers to false, peers' pods are external clients " +
	"at this cluster's node ports and host ports. There, policy rules that select those pods stop matching, " +
	"deny rules too"

// masqueradeWarnings warns if the chart's default turns on MasqueradePeers, as it does
// for a release that has so far kept its values. With the CLI, only the flag turns it on.
func masqueradeWarnings(has *Options, o Options) []string {
	if has == nil || o.Release == "" || !o.MasqueradePeers || has.MasqueradePeers {
		return nil
	}
	return []string{masqueradeWarning}
}

// ReleaseWarnings returns the warnings of upgrading a Helm release that has the given
// options to this version's chart, with its defaults.
func ReleaseWarnings(has Options) (warnings []string) {
	// The options cannot tell an explicit false from an absent value, so the warning is conditional.
	wanted := has
	wanted.MasqueradePeers = true
	for _, warning := range masqueradeWarnings(&has, wanted) {
		warnings = append(warnings, helmvalues.Reword(warning))
	}
	return warnings
}
