package crds

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
)

// The schemas of Cilium's kinds reject unknown fields without ever pruning one.
// An ordinary schema would prune them from stored objects and from those applied
// without strict validation, and a rule that loses its misspelled "toPort" allows
// every port. CRDs cannot set additionalProperties to false next to properties,
// so each object instead limits its size to the number of known fields it has.

type (
	openAPI    map[string]any
	properties map[string]openAPI
)

// Cilium returns CiliumTemplate with its placeholders filled in.
func Cilium() []byte {
	encode := func(s openAPI) string {
		// Uninstall recognizes these CRDs by the name in their description.
		s["description"] = "Compatible with Cilium, enforced by Causeway. Unknown fields are rejected, never pruned."
		text, _ := json.Marshal(s) // It has only maps, lists and scalars.
		return string(text)
	}
	// The bounds keep the CEL rules within the API server's cost limit.
	top := properties{"spec": ciliumSpecSchema(100_000), "specs": boundedList(ciliumSpecSchema(1000), 250)}
	// The top level stays open for metadata and status, but not for wrongly
	// indented rules.
	for _, name := range []string{"ingress", "ingressDeny", "egress", "egressDeny"} {
		top[name] = boundedList(opaqueSchema, 0)
	}
	policy := openObject(top)
	policy["x-kubernetes-validations"] = []openAPI{
		{"rule": "has(self.spec) || has(self.specs)", "message": "spec or specs is required"},
	}
	cidr := openAPI{"type": "string", "anyOf": []openAPI{{"format": "cidr"}, {"format": "ipv4"}, {"format": "ipv6"}}}
	group := openObject(properties{"spec": closedByCEL(properties{"externalCIDRs": listOf(cidr)})})
	group["required"] = []string{"spec"}
	return []byte(strings.NewReplacer(
		"POLICY_SCHEMA", encode(policy), "GROUP_SCHEMA", encode(group), "REDIRECT_SCHEMA", encode(redirectSchema()),
		"ENVOY_SCHEMA", envoySchema(),
	).Replace(string(CiliumTemplate)))
}

func redirectSchema() openAPI {
	require := func(s openAPI, fields ...string) openAPI { s["required"] = fields; return s }
	ports := boundedList(require(closedByCEL(properties{
		"name": stringSchema, "port": {"type": "string", "pattern": "^[1-9][0-9]{0,4}$"},
		"protocol": {"type": "string", "enum": []string{"TCP", "UDP"}},
	}), "port", "protocol"), 100)
	frontend := closedByCEL(properties{
		"addressMatcher": require(closedByCEL(properties{"ip": stringSchema, "toPorts": ports}), "ip", "toPorts"),
		"serviceMatcher": require(closedByCEL(properties{
			"serviceName": stringSchema, "namespace": stringSchema, "toPorts": ports,
		}), "serviceName", "namespace"),
	})
	frontend["oneOf"] = []openAPI{{"required": []string{"addressMatcher"}}, {"required": []string{"serviceMatcher"}}}
	backend := closedByCEL(properties{"localEndpointSelector": closedByCEL(selectorFields()), "toPorts": ports})
	spec := closedByCEL(properties{
		"redirectFrontend": frontend, "redirectBackend": require(backend, "localEndpointSelector", "toPorts"),
		"skipRedirectFromBackend": {"type": "boolean"}, "description": stringSchema,
	})
	return require(openObject(properties{"spec": require(spec, "redirectFrontend", "redirectBackend")}), "spec")
}

var (
	stringSchema      = openAPI{"type": "string"}
	intOrStringSchema = openAPI{"x-kubernetes-int-or-string": true}
	// opaqueSchema is for objects that the agent ignores or rejects as a whole,
	// and for labels, whose null values a typed map would drop.
	opaqueSchema = openAPI{"type": "object", "x-kubernetes-preserve-unknown-fields": true}
)

func ciliumSpecSchema(maxRules int) openAPI {
	subject := closedByCEL(selectorFields())
	boolean := openAPI{"type": "boolean"}
	spec := closedByCEL(properties{
		"endpointSelector": subject, "nodeSelector": nodeSelectorSchema(),
		"ingress": boundedList(ciliumRuleSchema("from", allowPortsSchema()), maxRules),
		"ingressDeny": boundedList(ciliumRuleSchema("from", closedObject(properties{"ports": portsSchema()})),
			maxRules),
		"egress": boundedList(ciliumRuleSchema("to", allowPortsSchema()), maxRules),
		"egressDeny": boundedList(ciliumRuleSchema("to", closedObject(properties{"ports": portsSchema()})),
			maxRules),
		"enableDefaultDeny": closedByCEL(properties{"ingress": boolean, "egress": boolean}),
		"description":       stringSchema, "labels": listOf(opaqueSchema), "log": opaqueSchema,
	})
	spec["oneOf"] = []openAPI{{"required": []string{"endpointSelector"}}, {"required": []string{"nodeSelector"}}}
	return spec
}

// nodeSelectorSchema accepts only what agents can read. Unlike a selector of pods, an invalid
// one cannot fail closed, because that would lock the administrator out of all nodes.
func nodeSelectorSchema() openAPI {
	requirement := closedObject(properties{
		"key": {"type": "string", "minLength": 1}, "operator": stringSchema, "values": listOf(stringSchema),
	}, "key", "operator")
	requirement["oneOf"] = []openAPI{
		{"required": []string{"values"}, "properties": properties{
			"operator": {"enum": []string{"In", "NotIn"}}, "values": {"minItems": 1},
		}},
		{"properties": properties{"operator": {"enum": []string{"Exists", "DoesNotExist"}}, "values": {"maxItems": 0}}},
	}

	return closedByCEL(properties{
		"matchLabels":      {"type": "object", "additionalProperties": openAPI{"type": "string", "nullable": true}},
		"matchExpressions": listOf(requirement),
	})
}

func selectorFields() properties {
	return properties{
		"matchLabels": opaqueSchema,
		"matchExpressions": listOf(closedObject(properties{
			"key": stringSchema, "operator": enumOf("In", "NotIn", "Exists", "DoesNotExist"),
			"values": listOf(stringSchema),
		}, "key", "operator")),
	}
}

// ciliumRuleSchema is that of a rule whose peers start with side, "from" or "to".
func ciliumRuleSchema(side string, ports openAPI) openAPI {
	selector := closedObject(selectorFields())
	icmp := closedObject(properties{"family": enumOf("", "IPv4", "IPv6"), "type": intOrStringSchema}, "type")
	fields := properties{
		side + "Endpoints": listOf(selector), side + "Nodes": listOf(selector),
		side + "Requires": listOf(opaqueSchema), side + "Groups": listOf(opaqueSchema),
		side + "Entities": listOf(enumOf("all", "world", "world-ipv4", "world-ipv6", "cluster", "cluster-mesh", "host",
			"remote-node", "kube-apiserver", "ingress", "init", "health", "unmanaged", "none")),
		side + "CIDR": listOf(stringSchema),
		side + "CIDRSet": listOf(closedObject(properties{
			"cidr": stringSchema, "cidrGroupRef": stringSchema, "cidrGroupSelector": selector,
			"except": listOf(stringSchema),
		})),
		"toPorts":        listOf(ports),
		"icmps":          listOf(closedObject(properties{"fields": listOf(icmp)})),
		"authentication": closedObject(properties{"mode": enumOf("required", "disabled", "test-always-fail")}, "mode"),
	}
	if side == "to" {
		fields["toFQDNs"] = fqdnsSchema()
		fields["toServices"] = listOf(closedObject(properties{
			"k8sService":         closedObject(properties{"serviceName": stringSchema, "namespace": stringSchema}),
			"k8sServiceSelector": closedObject(properties{"selector": selector, "namespace": stringSchema}),
		}))
	}
	return closedByCEL(fields)
}

func fqdnsSchema() openAPI {
	return listOf(closedObject(properties{"matchName": stringSchema, "matchPattern": stringSchema}))
}

func portsSchema() openAPI {
	return listOf(closedObject(properties{
		"port": intOrStringSchema, "endPort": {"type": "integer"},
		"protocol": {"type": "string", "pattern": "^(?i:TCP|UDP|SCTP|ANY|VRRP|IGMP|GRE|IPIP|IPV6|ESP|AH)?$"},
	}))
}

func allowPortsSchema() openAPI {
	secret := closedObject(properties{"namespace": stringSchema, "name": stringSchema}, "name")
	tls := closedObject(properties{
		"secret": secret, "trustedCA": stringSchema, "certificate": stringSchema, "privateKey": stringSchema,
	}, "secret")
	header := closedObject(properties{
		"name": stringSchema, "value": stringSchema,
		"mismatch": enumOf("", "LOG", "ADD", "DELETE", "REPLACE"), "secret": secret,
	}, "name")
	request := closedObject(properties{
		"method": stringSchema, "host": stringSchema, "path": stringSchema, "headers": listOf(stringSchema),
		"headerMatches": listOf(header),
	})
	return closedObject(properties{
		"ports": portsSchema(), "serverNames": listOf(stringSchema),
		"rules": closedObject(properties{
			"http": listOf(request), "dns": fqdnsSchema(), "kafka": listOf(opaqueSchema),
			"l7proto": stringSchema, "l7": listOf(opaqueSchema),
		}),
		"listener": opaqueSchema, "terminatingTLS": tls, "originatingTLS": tls,
	})
}

func enumOf(values ...string) openAPI { return openAPI{"type": "string", "enum": values} }

func listOf(item openAPI) openAPI { return openAPI{"type": "array", "items": item} }

func boundedList(item openAPI, maxItems int) openAPI {
	return openAPI{"type": "array", "items": item, "maxItems": maxItems}
}

func openObject(fields properties) openAPI {
	return openAPI{"type": "object", "x-kubernetes-preserve-unknown-fields": true, "properties": fields}
}

// celReserved has the words that an API server before 1.31 accepts as field names only if
// they are escaped.
var celReserved = []string{
	"as", "break", "const", "continue", "else", "false", "for", "function", "if", "import", "in", "let", "loop",
	"namespace", "null", "package", "return", "true", "var", "void", "while",
}

func celField(name string) string {
	if slices.Contains(celReserved, name) {
		return "__" + name + "__"
	}
	return name
}

// closedByCEL is an object with no other fields. CEL cannot name unknown fields,
// but counts them. It gives the better message, but costs too much in nested lists.
func closedByCEL(fields properties) openAPI {
	names := slices.Sorted(maps.Keys(fields))
	var present []string
	for _, name := range names {
		present = append(present, fmt.Sprintf("(has(self.%s)?1:0)", celField(name)))
	}
	s := openObject(fields)
	s["x-kubernetes-validations"] = []openAPI{{
		"rule":    "size(dyn(self)) <= " + strings.Join(present, "+"),
		"message": "unknown field; the valid fields are " + strings.Join(names, ", "),
	}}
	return s
}

// closedObject is a small object with no other fields. It lists every subset of
// the optional ones.
func closedObject(fields properties, required ...string) openAPI {
	subsets := [][]string{required}
	for _, name := range slices.Sorted(maps.Keys(fields)) {
		if slices.Contains(required, name) {
			continue
		}
		for _, subset := range subsets {
			subsets = append(subsets, append(slices.Clip(subset), name))
		}
	}
	// Short subsets are the most common, and validation stops at the first match.
	slices.SortStableFunc(subsets, func(a, b []string) int { return len(a) - len(b) })
	var choices []openAPI
	for _, subset := range subsets {
		choice := openAPI{"maxProperties": len(subset)}
		if len(subset) > 0 {
			choice["required"] = subset
		}
		choices = append(choices, choice)
	}
	s := openObject(fields)
	s["anyOf"] = choices
	return s
}
