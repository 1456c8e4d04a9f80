package manifest

import (
	"encoding/json"
	"strings"

	"causeway/policy"
)

// AdminNetworkPolicy and BaselineAdminNetworkPolicy are the predecessors of ClusterNetworkPolicy,
// and this file rewrites them as one. What it does not recognize stays as it is, so that
// clusterPolicyReader rejects it and fails closed.

// lastPriority puts the one BaselineAdminNetworkPolicy behind the other policies of its tier.
const lastPriority = 1000

// adminPolicyBody returns the body of the equivalent ClusterNetworkPolicy. It does not change given.
func adminPolicyBody(kind string, given any) json.RawMessage {
	var spec map[string]any
	text, _ := json.Marshal(given) // It was decoded from JSON.
	if json.Unmarshal(text, &spec) != nil || spec == nil {
		spec = map[string]any{}
	}

	spec["tier"] = "Admin"
	if kind == policy.KindBaselineAdmin {
		spec["tier"], spec["priority"] = "Baseline", lastPriority
	}

	for _, direction := range []string{"ingress", "egress"} {
		rules, _ := spec[direction].([]any)
		for _, item := range rules {
			if rule, isObject := item.(map[string]any); isObject {
				rewriteAdminRule(rule)
			}
		}
	}

	body, _ := json.Marshal(map[string]any{"spec": spec}) // It has only JSON's types.
	return body
}

func rewriteAdminRule(rule map[string]any) {
	if rule["action"] == "Allow" {
		rule["action"] = "Accept"
	}

	ports, isList := rule["ports"].([]any)
	if !isList {
		return
	}
	for i, port := range ports {
		ports[i] = adminProtocol(port)
	}
	rule["protocols"] = ports
	delete(rule, "ports")
}

// adminProtocol converts an item of ports to one of protocols.
func adminProtocol(item any) any {
	port, _ := item.(map[string]any)
	if len(port) != 1 {
		return item
	}
	if name, isNamed := port["namedPort"]; isNamed {
		return map[string]any{"destinationNamedPort": name}
	}

	var fields, destination map[string]any
	if number, ok := port["portNumber"].(map[string]any); ok {
		fields = number
		destination = map[string]any{"number": number["port"]}
	} else if span, ok := port["portRange"].(map[string]any); ok {
		fields = span
		destination = map[string]any{"range": map[string]any{"start": span["start"], "end": span["end"]}}
	} else {
		return item
	}

	protocol := "tcp"
	if name, _ := fields["protocol"].(string); name != "" {
		protocol = strings.ToLower(name)
	}
	return map[string]any{protocol: map[string]any{"destinationPort": destination}}
}
