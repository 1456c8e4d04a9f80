package manifest

import (
	"math"
	"slices"
	"strconv"
	"strings"

	"causeway/policy"
)

type ciliumPorts struct {
	Ports       []portField `json:"ports"`
	ServerNames []string    `json:"serverNames"`
	Rules       struct {
		HTTP []ciliumHTTP `json:"http"`
		DNS  []ciliumName `json:"dns"`
	} `json:"rules"`
	TerminatingTLS *ciliumTLS `json:"terminatingTLS"`
	OriginatingTLS *ciliumTLS `json:"originatingTLS"`
}

type ciliumHTTP struct {
	Method        string         `json:"method"`
	Host          string         `json:"host"`
	Path          string         `json:"path"`
	Headers       []string       `json:"headers"`
	HeaderMatches []ciliumHeader `json:"headerMatches"`
}

type ciliumICMP struct {
	Fields []struct {
		Family string       `json:"family"`
		Type   numberOrName `json:"type"`
	} `json:"fields"`
}

// portlessProtocols are the other IP protocols that toPorts can name. ANY excludes them.
var portlessProtocols = []string{"VRRP", "IGMP", "GRE", "IPIP", "IPV6", "ESP", "AH"}

func (r *ciliumReader) ciliumPorts(at string, rule policy.Rule, written ciliumPorts) (all []policy.Rule) {
	spoken := portProtocols // the IP protocols that can carry the allowed content
	contents := r.inspect(at, &rule, r.l7(at, written), written)
	rule.L7 = contents[0]
	if rule.L7 != nil {
		spoken = []string{"TCP"}
		if len(rule.L7.DNS) > 0 {
			spoken = []string{"TCP", "UDP"}
		}
		switch {
		case rule.Action == policy.Deny:
			r.reject(at+".rules", "deny rules can only match ports")
		case len(written.Ports) == 0:
			r.reject(at+".ports", "rules and serverNames require ports")
		case len(rule.L7.DNS) > 0 && rule.Direction == policy.Ingress:
			r.reject(at+".rules.dns", "it is only supported for egress")
		}
	}
	for i, f := range written.Ports {
		if f.Port == "0" {
			f.Port = ""
		}
		protocols := []string{strings.ToUpper(f.Protocol)}
		switch {
		case protocols[0] == "" || protocols[0] == "ANY":
			protocols = spoken
		case rule.L7 == nil && slices.Contains(portlessProtocols, protocols[0]):
			if f.Port != "" || f.EndPort != 0 {
				r.reject(item(at+".ports", i)+".port", `%s has no ports: omit it, or write "0"`, protocols[0])
			}
			rule.Ports = append(rule.Ports, policy.Port{Protocol: policy.Protocols[protocols[0]], Last: math.MaxUint16})
			continue
		case !slices.Contains(spoken, protocols[0]):
			r.reject(item(at+".ports", i)+".protocol", "%.80q must be one of %s or ANY", f.Protocol, strings.Join(spoken, ", "))
			continue
		}
		f.Protocol = protocols[0]
		port := r.port(item(at+".ports", i), f)
		for _, protocol := range protocols {
			port.Protocol = policy.Protocols[protocol]
			rule.Ports = append(rule.Ports, port)
		}
	}
	for _, rule.L7 = range contents {
		all = append(all, rule)
	}
	return all
}

func (r *ciliumReader) l7(at string, written ciliumPorts) *policy.L7 {
	l7 := &policy.L7{DNS: r.names(at+".rules.dns", written.Rules.DNS)}
	for i, h := range written.Rules.HTTP {
		l7.HTTP = append(l7.HTTP, r.http(item(at+".rules.http", i), h))
	}
	for i, name := range written.ServerNames {
		l7.ServerNames = append(l7.ServerNames, r.pattern(item(at+".serverNames", i), name))
	}
	if l7.HTTP == nil && l7.DNS == nil && l7.ServerNames == nil {
		return nil
	}
	return l7
}

func (r *ciliumReader) http(at string, h ciliumHTTP) policy.HTTP {
	rule := policy.HTTP{
		Method: r.expression(at+".method", h.Method), Host: r.expression(at+".host", h.Host), Path: r.expression(at+".path", h.Path),
	}
	for i, m := range h.HeaderMatches {
		if m.Secret == nil && m.Mismatch == "" {
			rule.Headers = append(rule.Headers, policy.Header{Name: m.Name, Value: m.Value})
		} else {
			rule.Checks = append(rule.Checks, r.headerCheck(item(at+".headerMatches", i), m))
		}
	}
	for _, line := range h.Headers {
		name := line
		value := ""
		if i := strings.IndexAny(line, ": "); i >= 0 {
			name = line[:i]
			value = strings.TrimSpace(line[i+1:])
		}
		rule.Headers = append(rule.Headers, policy.Header{Name: name, Value: value})
	}
	for i, f := range rule.Headers {
		rule.Headers[i].Name = strings.ToLower(f.Name)
		if f.Name == "" || f.Name[0] == ':' {
			r.reject(at+".headers", "a header needs a name; for HTTP/2 pseudo-headers use method, host and path")
		}
	}
	return rule
}

func (r *ciliumReader) expression(at, text string) *policy.Expression {
	if text == "" {
		return nil
	}
	e := new(policy.Expression)
	if err := e.UnmarshalText([]byte(text)); err != nil {
		r.reject(at, "%.200s", err)
	}
	return e
}

// icmpTypes maps IANA names, without spaces, to ICMP types.
var icmpTypes = map[policy.Protocol]map[numberOrName]uint64{
	policy.ICMP: {
		"EchoReply": 0, "DestinationUnreachable": 3, "Redirect": 5, "Echo": 8, "EchoRequest": 8, "RouterAdvertisement": 9, "RouterSelection": 10,
		"TimeExceeded": 11, "ParameterProblem": 12, "Timestamp": 13, "TimestampReply": 14, "Photuris": 40, "ExtendedEchoRequest": 42, "ExtendedEchoReply": 43,
	},
	policy.ICMPv6: {
		"DestinationUnreachable": 1, "PacketTooBig": 2, "TimeExceeded": 3, "ParameterProblem": 4, "EchoRequest": 128, "EchoReply": 129,
		"MulticastListenerQuery": 130, "MulticastListenerReport": 131, "MulticastListenerDone": 132, "RouterSolicitation": 133, "RouterAdvertisement": 134,
		"NeighborSolicitation": 135, "NeighborAdvertisement": 136, "RedirectMessage": 137, "ExtendedEchoRequest": 160, "ExtendedEchoReply": 161,
		"RouterRenumbering": 138, "ICMPNodeInformationQuery": 139, "ICMPNodeInformationResponse": 140,
		"InverseNeighborDiscoverySolicitation": 141, "InverseNeighborDiscoveryAdvertisement": 142,
		"HomeAgentAddressDiscoveryRequest": 144, "HomeAgentAddressDiscoveryReply": 145,
		"MobilePrefixSolicitation": 146, "MobilePrefixAdvertisement": 147,
		"DuplicateAddressRequestCodeSuffix": 157, "DuplicateAddressConfirmationCodeSuffix": 158,
	},
}

func (r *ciliumReader) icmps(at string, list []ciliumICMP) (ports []policy.Port) {
	for i, icmp := range list {
		for j, f := range icmp.Fields {
			protocol, family := map[string]policy.Protocol{"": policy.ICMP, "IPv4": policy.ICMP, "IPv6": policy.ICMPv6}[f.Family]
			number, err := strconv.ParseUint(string(f.Type), 10, 8)
			if named, ok := icmpTypes[protocol][f.Type]; ok {
				number = named
				err = nil
			}
			if err != nil || !family {
				r.reject(item(item(at, i)+".fields", j), "want a type like EchoRequest or 0 to 255, and the family IPv4 or IPv6")
			}
			ports = append(ports, policy.Port{Protocol: protocol, First: uint16(number), Last: uint16(number)})
		}
	}
	return ports
}
