package settings

import (
	"maps"
	"slices"
	"strings"
	"sync"

	"causeway/k8s/migrate/internal/placeholder"
)

// AddValues adds Helm values.
func (s *Settings) AddValues(o Origin, values map[string]any) { s.addSection(o, "", values) }

func (s *Settings) addSection(section Origin, prefix string, values map[string]any) {
	for _, key := range slices.Sorted(maps.Keys(values)) {
		o := section.at(key)
		name := prefix + key
		value := values[key]
		fields, isMap := value.(map[string]any)
		items, _ := value.([]any)
		text, _ := value.(string)
		_, isBool := value.(bool)
		r, hasRule := ruleForValue(name)

		switch {
		case placeholder.In(key):
			s.fail(o, "%s inserts values that can change the verdict", placeholder.First(key))
		case strings.Contains(key, "."): // Only --set splits a name at dots.
			s.Unknown = append(s.Unknown, name)
		case hasRule:
			s.set(o, r, name, Text(value))
		case name == sourcesValue:
			s.checkSources(o, Text(value))
		case name == "extraArgs":
			s.AddFlags(o, strings.Fields(Text(value)))
		case placeholder.In(text) && (isSection(name) || name == "extraConfig" || name == "extraEnv"):
			s.failUndecided(o, name, text)
		case name == "extraConfig":
			o.Layer = extraConfig
			s.AddConfig(o, fields)
		case name == "extraEnv":
			s.addVariables(o, items)
		case name == clustersValue:
			s.addClusters(fields, items)
		case isSection(name) && (isMap || value == nil):
			s.addSection(o, name+".", fields)
		case isBool && (name == "bandwidthManager" || name == "hostFirewall"): // Switches up to 1.11.
			s.addSection(o, name+".", map[string]any{"enabled": value})
		case isSection(name):
			s.fail(o, "%s must be a mapping: check its indentation", name)
		case !isInert(name) && !matchesAny(deploymentValues, key):
			s.Unknown = append(s.Unknown, name)
		}
	}
}

// checkSources reports the sources of the agent's settings that the check does not read.
func (s *Settings) checkSources(o Origin, sources string) {
	for source := range strings.FieldsSeq(normalizeList(sources)) {
		if !matchesAny("config-map:cilium-config config-map:*/cilium-config cilium-node-config* cilium-node-config:*/*", source) {
			s.fail(o, "daemon.configSources has %s, whose settings the check does not read: "+
				"repeat them with --set extraConfig.KEY=VALUE, and pass --set daemon.configSources=null", source)
		}
	}
}

const (
	clustersValue = "clustermesh.config.clusters"
	sourcesValue  = "daemon.configSources"
)

// byValue has the rules by their Helm values. Each key of each chart in a repository is looked up.
var byValue = sync.OnceValue(func() map[string]Rule {
	all := map[string]Rule{}
	for _, r := range rules {
		for name := range strings.FieldsSeq(r.Value) {
			all[name] = r
		}
	}
	return all
})

func ruleForValue(name string) (Rule, bool) {
	r, ok := byValue()[name]
	return r, ok
}

func (s *Settings) addVariables(o Origin, items []any) {
	for _, item := range items {
		variable, ok := item.(map[string]any)
		if !ok {
			s.AddEnv(o, Text(item), "")
			continue
		}

		value := Text(variable["value"])
		name := Text(variable["name"])
		if variable["valueFrom"] != nil {
			value = placeholder.Hide("<" + name + ">")
		}
		s.AddEnv(o, name, value)
	}
}

func isSection(name string) bool {
	_, hasRules := find(func(r Rule) bool { return strings.HasPrefix(r.Value, name+".") })
	return hasRules || (name != "" && inertValues[name] != "")
}

func isInert(name string) bool {
	if section, rest, nested := strings.Cut(name, "."); nested {
		return matchesAny(inertValues[section], rest)
	}
	return matchesAny(inertValues[""], name)
}

// addClusters takes either form. It skips the entries that a template generates.
func (s *Settings) addClusters(byName map[string]any, list []any) {
	all := maps.Clone(byName)
	if all == nil {
		all = map[string]any{}
	}
	for _, item := range list {
		fields, _ := item.(map[string]any)
		all[Text(fields["name"])] = item
	}

	s.Clusters = map[string]map[string]any{}
	for name, item := range all {
		fields, ok := item.(map[string]any)
		if ok && !placeholder.IsStatement(name) {
			s.Clusters[name] = fields
		}
	}
}

// Resolve derives the settings that the chart computes from several values, or that
// older releases name differently. Call it after adding all input.
func (s *Settings) Resolve() {
	imply := func(applies bool, cause, id, value string) {
		if old := s.entries[id]; applies && (old.value == "" || old.Layer < extraConfig) {
			text, _ := s.Describe(cause)
			s.entries[id] = entry{s.entries[cause].Origin, text, value}
		}
	}
	imply(s.On("encryption.enabled"), "encryption.type", "enable-"+s.Get("encryption.type"), "true")
	imply(s.On("eni.enabled"), "eni.enabled", "ipam", "eni")
	imply(s.On("gke.enabled") && !s.Given("routing-mode"), "gke.enabled", "routing-mode", "native")
	imply(s.Get("tunnel") == "disabled", "tunnel", "routing-mode", "native")
	imply(s.On("enable-ipv4-egress-gateway"), "enable-ipv4-egress-gateway", "enable-egress-gateway", "true")
	const export, file = "hubble.export.static.enabled", "hubble-export-file-path"
	imply(!s.On(export) && s.Given(file), export, file, "")
	imply(s.On(export) && !s.Given(file), export, file, "/var/run/cilium/hubble/events.log")
	slices.Sort(s.Unknown)
	s.Unknown = slices.Compact(s.Unknown)
}
