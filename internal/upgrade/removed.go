package upgrade

import (
	"bytes"
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"sigs.k8s.io/yaml"
)

// A removal is an option that an earlier release had, under each of its names.
type removal struct {
	flag string
	// value is the dotted name of the Helm value and of the stored install option.
	value string
	// setting is the dotted name in an agent's configuration.
	setting string
	step    string
}

var removals = []removal{
	{
		flag: "masquerade-peers", value: "masqueradePeers", setting: "peering.masqueradePods",
		step: "remove it, and where a server allows a peer's pod CIDR at a node port or host port, allow the peer's nodes",
	},
	{
		setting: "cluster.closeHostPorts",
		step:    "remove it, and open a host's port to a peer in the network's firewall, or behind NAT with a host policy",
	},
	{
		flag: "isolated",
		step: "remove it: a connection by token introduces nobody unless both sides pass --introduce, " +
			"and with two contexts --introduce=false has that effect",
	},
}

// removedLimitations are the IDs that the option acknowledge no longer takes.
var removedLimitations = []string{
	"deny-rule-bypassed", "plugin-policy-bypassed", "scope-bypassed", "started-without-policy",
	"udp-replies-ambiguous", "unknown-pods-unencrypted",
}

func errRemoved(name, step string) error {
	return fmt.Errorf("%s was removed in 0.7.0: %s; see Upgrading from 0.6.0 in the changelog", name, step)
}

// CheckFlag rejects a removed flag, which is given without dashes.
func CheckFlag(flag string) error {
	for _, r := range removals {
		if r.flag == flag && flag != "" {
			return errRemoved("--"+flag, r.step)
		}
	}
	return nil
}

// CheckValue rejects a removed Helm value.
func CheckValue(value string) error {
	for _, r := range removals {
		if r.value == value && value != "" {
			return errRemoved(value, r.step)
		}
	}
	return nil
}

// CheckLimitation rejects the ID of a limitation that no longer exists.
func CheckLimitation(id string) error {
	if slices.Contains(removedLimitations, id) {
		return errRemoved("the limitation "+id, "it is fixed, so remove it from the list")
	}
	return nil
}

// RemovedLimitations returns the IDs that CheckLimitation rejects.
func RemovedLimitations() []string { return slices.Clone(removedLimitations) }

// CheckSettings rejects a new agent configuration with a removed setting.
func CheckSettings(config []byte) error {
	tree := parseSettings(config)
	for _, r := range removals {
		if tree.remove(r.setting) {
			return errRemoved(r.setting, r.step)
		}
	}
	return nil
}

// AgentConfig drops the removed settings from an agent's configuration.
func AgentConfig(config []byte) []byte {
	return withoutRemoved(config, func(r removal) string { return r.setting })
}

// InstallOptions drops the removed options from those of an installation, or from a Helm
// release's values.
func InstallOptions(options []byte) []byte {
	return withoutRemoved(options, func(r removal) string { return r.value })
}

// withoutRemoved returns invalid YAML unchanged, so that its owner's error has the right line.
func withoutRemoved(text []byte, nameOf func(removal) string) []byte {
	tree := parseSettings(text)
	changed := tree.forgetLimitations()
	for _, r := range removals {
		changed = tree.remove(nameOf(r)) || changed
	}

	if !changed {
		return text
	}
	return encode(tree)
}

type settings map[string]any

// parseSettings returns nil unless the text is a valid YAML mapping.
func parseSettings(text []byte) (tree settings) {
	text, err := yaml.YAMLToJSONStrict(text)
	if err != nil {
		return nil
	}

	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.UseNumber()
	if decoder.Decode(&tree) != nil {
		return nil
	}
	return tree
}

// remove deletes a key by its dotted name, and reports whether it was there.
func (s settings) remove(name string) bool {
	if section, rest, nested := strings.Cut(name, "."); nested {
		inner, _ := s[section].(map[string]any)
		return settings(inner).remove(rest)
	}

	if _, found := s[name]; !found || name == "" {
		return false
	}
	delete(s, name)
	return true
}

// forgetLimitations reports whether it has shortened the list acknowledge.
func (s settings) forgetLimitations() bool {
	ids, _ := s["acknowledge"].([]any)
	kept := slices.DeleteFunc(slices.Clone(ids), func(id any) bool {
		text, _ := id.(string)
		return slices.Contains(removedLimitations, text)
	})

	if len(kept) == len(ids) {
		return false
	}
	s["acknowledge"] = kept
	return true
}
