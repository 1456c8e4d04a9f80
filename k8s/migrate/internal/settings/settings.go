// Package settings merges Cilium's Helm values, ConfigMap and flags into one set of
// validated settings, and has the rule for each. It does no I/O.
package settings

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"path"
	"slices"
	"strconv"
	"strings"

	"causeway/internal/cilium"
	"causeway/k8s/migrate/internal/placeholder"
)

// A Layer overrides the lower ones, whatever their order in the input.
type Layer int

// The layers, lowest first.
const (
	Values Layer = iota
	extraConfig
	Config
	flags
)

// Origin is where settings come from.
type Origin struct {
	Source string
	Layer  Layer
	// Locate, if set, returns the place of the key at a dotted path.
	Locate func(path string) string
}

// at returns the origin of a key and of all below it.
func (o Origin) at(path string) Origin {
	locate := o.Locate
	if locate != nil {
		o.Source = locate(path)
		o.Locate = func(below string) string { return locate(path + "." + below) }
	}
	return o
}

type entry struct {
	Origin
	// name is the one that the user wrote.
	name, value string
}

// Settings holds a cluster's settings. The zero value has Cilium's defaults.
type Settings struct {
	entries map[string]entry
	// Partial is set if a missing setting need not have its default.
	Partial bool
	// Clusters has the entries of clustermesh.config.clusters by name.
	Clusters map[string]map[string]any
	// Unknown has the keys without a rule, and Errors the invalid values.
	Unknown, Errors []string
	// Undecided has the Helm values among Errors that are placeholders.
	Undecided []string
}

// ID is the name by which the setting is read.
func (r Rule) ID() string { return cmp.Or(r.Key, r.Value) }

func (r Rule) normal() string {
	value, _, _ := strings.Cut(r.Default, "|")
	return value
}

func find(matches func(Rule) bool) (Rule, bool) {
	if i := slices.IndexFunc(rules, matches); i >= 0 {
		return rules[i], true
	}
	return Rule{}, false
}

func ruleFor(id string) Rule {
	r, ok := find(func(r Rule) bool { return r.ID() == id })
	if !ok {
		panic("settings: no rule for " + id)
	}
	return r
}

// Get returns a setting or its default. A list is separated by spaces.
func (s *Settings) Get(id string) string { return cmp.Or(s.entries[id].value, ruleFor(id).normal()) }

// On reports whether one of the settings is true.
func (s *Settings) On(ids ...string) bool {
	return slices.ContainsFunc(ids, func(id string) bool { return s.Get(id) == "true" })
}

// Number returns a setting whose default is 0.
func (s *Settings) Number(id string) int {
	n, _ := strconv.Atoi(s.Get(id))
	return n
}

// Given reports whether the input has a setting.
func (s *Settings) Given(id string) bool { return s.entries[id].value != "" }

// Changed reports whether a setting is not the default.
func (s *Settings) Changed(id string) bool { return s.Get(id) != ruleFor(id).normal() }

// Describe returns a setting as the user wrote it, and its place.
func (s *Settings) Describe(id string) (text, source string) {
	e := s.entries[id]
	if strings.Contains(e.name, "=") {
		return e.name, e.Source
	}

	const maxLength = 60
	value := []rune(placeholder.Reveal(s.Get(id)))
	if len(value) > maxLength {
		value = append(value[:maxLength], '…')
	}
	return cmp.Or(e.name, id) + "=" + string(value), e.Source
}

// Applies reports whether a setting is not the default, and has an effect.
func (s *Settings) Applies(r Rule) bool {
	for feature, patterns := range qualifiers {
		// A CiliumNodeConfig has only some settings, so only an explicit value counts there.
		if matchesAny(patterns, r.Value) && !s.On(feature) && (s.Given(feature) || !s.Partial) {
			return false
		}
	}

	if slices.Contains(addressFilters, r.Key) {
		cidrs := strings.Fields(s.Get(r.Key))
		allIPv4 := slices.Contains(cidrs, "0.0.0.0/0") || !s.On("enable-ipv4")
		allIPv6 := slices.Contains(cidrs, "::/0") || !s.On("enable-ipv6")
		if allIPv4 && allIPv6 {
			return false
		}
	}
	return s.Changed(r.ID())
}

// Rules returns the rules of the settings that the input has.
func (s *Settings) Rules() []Rule {
	return slices.DeleteFunc(slices.Clone(rules), func(r Rule) bool { return !s.Given(r.ID()) })
}

func (s *Settings) fail(o Origin, format string, args ...any) {
	s.Errors = append(s.Errors, o.Source+": "+fmt.Sprintf(format, args...))
}

// Set adds one setting.
func (s *Settings) Set(o Origin, id, value string) { s.set(o, ruleFor(id), id, value) }

func (s *Settings) set(o Origin, r Rule, name, value string) {
	old, has := s.entries[r.ID()]
	if has && old.Layer > o.Layer {
		return
	}

	switch {
	case !placeholder.In(value):
		parsed, want := r.parse(value)
		if want != "" {
			s.fail(o, "%s is %.60q: want %s", name, value, want)
			return
		}
		value = parsed
	case r.decidesVerdict(), placeholder.IsStatement(value) && !r.isCosmetic():
		s.failUndecided(o, name, value)
		return
	case placeholder.IsStatement(value):
		return // A template's logic cannot be carried into a file.
	default:
		value = normalizeList(value)
	}

	if s.entries == nil {
		s.entries = map[string]entry{}
	}
	s.entries[r.ID()] = entry{o, name, value}
}

func (s *Settings) failUndecided(o Origin, name, value string) {
	s.fail(o, "%s depends on %s, and can change the verdict", name, placeholder.First(value))
	if _, isLeaf := ruleForValue(name); isLeaf {
		s.Undecided = append(s.Undecided, name)
	}
}

func normalizeList(text string) string {
	return strings.Join(strings.Fields(strings.ReplaceAll(text, ",", " ")), " ")
}

// parse returns a value's canonical form, or what a valid one is.
func (r Rule) parse(text string) (value, want string) {
	value = normalizeList(text)
	choices := strings.Split(r.Default, "|")
	switch {
	case value == "":
	case len(choices) == 1 && r.Verdict != "": // It is only compared with the default.
	case strings.Contains(value, "$") || strings.Contains(value, "{{"):
		want = "its final value. Substitute the variables first"
	case len(choices) > 1:
		if b, err := strconv.ParseBool(value); err == nil {
			value = strconv.FormatBool(b)
		}
		value = strings.ToLower(value)
		if !slices.Contains(choices, value) {
			want = "one of " + strings.Join(choices, ", ")
		}
	case r.Default == "0" || r.Value == "k8sServicePort" || strings.HasSuffix(r.Key, "-mask-size"):
		if _, err := strconv.ParseUint(value, 10, 16); err != nil {
			want = "a number up to 65535"
		}
	case strings.HasSuffix(r.Key, "-cidr") || strings.HasSuffix(r.Value, "CIDRs"):
		for cidr := range strings.FieldsSeq(value) {
			if _, err := netip.ParsePrefix(cidr); err != nil {
				want = "CIDRs"
			}
		}
	}
	return value, want
}

// AddConfig adds the entries of cilium-config.
func (s *Settings) AddConfig(o Origin, data map[string]any) {
	for _, key := range slices.Sorted(maps.Keys(data)) {
		if r, ok := find(func(r Rule) bool { return r.Key == key && key != "" }); ok {
			s.set(o.at(key), r, key, Text(data[key]))
		} else if placeholder.In(key) {
			s.failUndecided(o, "a key of "+cilium.ConfigName, key)
		} else if !matchesAny(inertKeys, key) {
			s.Unknown = append(s.Unknown, key)
		}
	}
}

// AddFlags adds the agent's arguments.
func (s *Settings) AddFlags(o Origin, args []string) {
	o.Layer = flags
	o.Locate = nil
	data := map[string]any{}
	last := ""
	for _, arg := range args {
		if flag, ok := strings.CutPrefix(arg, "--"); ok {
			last, arg, ok = strings.Cut(flag, "=")
			data[last] = arg
			if !ok {
				data[last] = true
			}
		} else if data[last] == true {
			data[last] = arg
		} else if placeholder.In(arg) {
			s.failUndecided(o, "an argument of the agent", arg)
		}
	}
	s.AddConfig(o, data)
}

// AddEnv adds a variable of the agent's container.
func (s *Settings) AddEnv(o Origin, name, value string) {
	o.Layer = flags
	if placeholder.In(name) {
		s.failUndecided(o, "a variable of the agent", name)
	}

	key, ours := strings.CutPrefix(strings.ReplaceAll(strings.ToLower(name), "_", "-"), "cilium-")
	if !ours {
		key = map[string]string{"KUBERNETES_SERVICE_HOST": "k8sServiceHost", "KUBERNETES_SERVICE_PORT": "k8sServicePort"}[name]
	}
	if r, ok := find(func(r Rule) bool { return r.ID() == key }); ok && value != "" {
		s.set(o, r, name, value)
	}
}

func matchesAny(patterns, name string) bool {
	return slices.ContainsFunc(strings.Fields(patterns), func(pattern string) bool {
		ok, _ := path.Match(pattern, name)
		return ok
	})
}

// Text returns a JSON value as it would be in cilium-config.
func Text(value any) string {
	var words []string
	switch v := value.(type) {
	case nil:
	case float64:
		return strconv.FormatFloat(v, 'f', -1, 64)
	case []any:
		for _, item := range v {
			words = append(words, Text(item))
		}
	case map[string]any:
		for _, key := range slices.Sorted(maps.Keys(v)) {
			words = append(words, key+"="+Text(v[key]))
		}
	default:
		return fmt.Sprint(v)
	}
	return strings.Join(words, " ")
}
