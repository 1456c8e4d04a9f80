package install

import (
	"cmp"
	"fmt"
	"iter"
	"regexp"
	"strconv"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"causeway/internal/installopt"
	"causeway/observe/api"
)

// annotationConfig holds a hash of the configuration on agent pods. Agents read
// it only at startup, so a change must replace the pods.
const annotationConfig = "causeway.io/config"

// agentConfig holds the settings common to all nodes. Each agent reads
// node-specific ones from its Node.
func (v values) agentConfig() *corev1.ConfigMap {
	return &corev1.ConfigMap{
		ObjectMeta: v.meta(AgentName, agentComponent), Data: map[string]string{"agent.yaml": v.config + "\n"},
	}
}

// agentSettings yields the options that are copied to a section of the agents'
// configuration, each with its key there.
func agentSettings(section string) iter.Seq2[string, installopt.Option] {
	return func(yield func(string, installopt.Option) bool) {
		for _, o := range installopt.All {
			if s, key := o.AgentKey(); key != "" && s == section && !yield(key, o) {
				return
			}
		}
	}
}

// agentYAML returns the agents' configuration, without the final newline.
// Strings are quoted, because YAML reads off and no as false.
func (v values) agentYAML() string {
	written := map[string]bool{"globalDNS": true} // See GlobalDNS.configText.
	more := func(section string) string { written[section] = true; return v.settings(section, false) }
	optional := func(section string) string { written[section] = true; return v.settings(section, true) }
	text := strings.Join([]string{
		"cluster:",
		"  name: " + strconv.Quote(v.clusterName),
		"  id: " + v.clusterID,
		"  podCIDRs: " + v.podCIDRs,
		"  serviceCIDRs: " + v.serviceCIDRs,
		"  chained: " + v.chained + more("cluster") + optional("node"),
		"kubernetes:",
		"  inCluster: true" + more("kubernetes"),
		"kvstore:",
		"  endpoints: " + v.storeEndpoints,
		"  caFile: " + pkiDir + "/ca.crt",
		"  certFile: " + pkiDir + "/agent.crt",
		"  keyFile: " + pkiDir + "/agent.key" + more("kvstore"),
		"encryption:",
		"  mode: " + strconv.Quote(v.encryption),
		"  cgroup: " + companionCgroup + "/wireguard" + more("encryption"),
		"masquerade: " + v.masquerade + optional("gossip") + optional("peering") + optional("transit") +
			optional("maps") + optional("companions") + optional("controlPorts"),
		"metrics:",
		"  listen: " + strconv.Quote(v.metricsListen) + more("metrics"),
		"proxy:",
		"  cgroup: " + companionCgroup + "/proxy" + more("proxy") + v.tracing + v.flows,
		"logLevel: " + strconv.Quote(v.logLevel),
		"socket: " + api.DefaultSocket,
		"stateDir: " + stateDir + more("") + v.features,
	}, "\n")
	for _, o := range installopt.All {
		if section, _ := o.AgentKey(); !written[section] {
			text += optional(section)
		}
	}
	return text
}

// AgentConfig returns the configuration shared by all agents of an installation.
func (o *Options) AgentConfig() string { return o.values().config }

// settingStart returns a setting's line up to its value, after a line break.
func settingStart(section, key string) string {
	if section == "" {
		return "\n" + key + ": "
	}
	return "\n  " + key + ": "
}

// settingsText returns the lines of a section's agentSettings, each after a line
// break. With header, the section's name precedes them if there are any.
func (o *Options) settingsText(section string, header bool) (text string) {
	text = o.previousSettings(section)
	for key, s := range agentSettings(section) {
		if !s.IsSet(o) {
			continue
		}
		value := cmp.Or(s.AgentValue, s.In(o).Interface())
		if s.AgentPrefix != "" {
			value = fmt.Sprint(s.AgentPrefix, value)
		}
		text += settingStart(section, key) + jsonText(value)
	}
	if header && text != "" {
		text = "\n" + section + ":" + text
	}
	return text
}

// placeholderSettings is settingsText for the chart. It adds to replacements.
func placeholderSettings(replacements *[]replacement) func(string, bool) string {
	return func(section string, header bool) string {
		text := ""
		anySet := "or false"
		for key, s := range agentSettings(section) {
			value := "."
			if s.AgentPrefix != "" {
				value = fmt.Sprintf("(print %q .)", s.AgentPrefix)
			} else if s.AgentValue != nil {
				value = jsonText(s.AgentValue)
			}
			text += "{{ with " + valueAt(s.Value) + " }}" + settingStart(section, key) +
				"{{ toJson " + value + " }}{{ end }}"
			anySet += " " + valueAt(s.Value)
		}
		if header {
			text = "{{ if " + anySet + " }}\n" + section + ":{{ end }}" + text
		}
		placeholder := "x-settings" + section + "-x"
		*replacements = append(*replacements, replacement{
			regexp.MustCompile(placeholder), strings.ReplaceAll(text, "$", "$$"),
		})
		return placeholder
	}
}
