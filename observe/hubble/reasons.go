package hubble

import flowpb "github.com/cilium/cilium/api/v1/flow"

// DropReason returns the closest of Hubble's reasons to one of the datapath's,
// or DROP_REASON_UNKNOWN.
func DropReason(reason string) flowpb.DropReason { return dropReasons[reason] }

// dropReasons repeats the datapath's texts, because this package also runs on
// laptops. A test checks that it has all of them.
var dropReasons = map[string]flowpb.DropReason{
	"malformed packet":                                          flowpb.DropReason_INVALID_PACKET_DROPPED,
	"neither IP nor ARP":                                        flowpb.DropReason_UNSUPPORTED_L3_PROTOCOL,
	"IPv6 link-local (harmless)":                                flowpb.DropReason_UNSUPPORTED_L3_PROTOCOL,
	"source address is not the pod's":                           flowpb.DropReason_INVALID_SOURCE_IP,
	"source MAC is not the pod's":                               130, // INVALID_SOURCE_MAC, which Cilium has deprecated
	"TTL expired":                                               flowpb.DropReason_TTL_EXCEEDED,
	"larger than the way's MTU":                                 flowpb.DropReason_IP_FRAGMENTATION_NOT_SUPPORTED,
	"no such endpoint on the node":                              flowpb.DropReason_STALE_OR_UNROUTABLE_IP,
	"the address has passed to another pod":                     flowpb.DropReason_STALE_OR_UNROUTABLE_IP,
	"no endpoint or service at the address":                     flowpb.DropReason_UNKNOWN_L3_TARGET_ADDRESS,
	"came without a tunnel key":                                 flowpb.DropReason_ERROR_RETRIEVING_TUNNEL_KEY,
	"sent by an unknown node":                                   flowpb.DropReason_UNKNOWN_SENDER,
	"identity is not of the sending node's cluster":             flowpb.DropReason_INVALID_IDENTITY,
	"service has no backend":                                    flowpb.DropReason_SERVICE_BACKEND_NOT_FOUND,
	"tunnel refused by the kernel":                              flowpb.DropReason_NO_TUNNEL_OR_ENCAPSULATION_ENDPOINT,
	"no such node":                                              flowpb.DropReason_NO_TUNNEL_OR_ENCAPSULATION_ENDPOINT,
	"must be encrypted and cannot be":                           flowpb.DropReason_UNENCRYPTED_TRAFFIC,
	"not encrypted as agreed with the sending node":             flowpb.DropReason_UNENCRYPTED_TRAFFIC,
	"not the tunnel's, in WireGuard":                            flowpb.DropReason_ENCAPSULATION_TRAFFIC_IS_PROHIBITED,
	"connection table is full, or the client is over its share": flowpb.DropReason_CT_MAP_INSERTION_FAILED,

	"no port is left for a connection from outside": flowpb.DropReason_NO_MAPPING_FOR_NAT_MASQUERADE,
	"of no connection from outside":                 flowpb.DropReason_UNKNOWN_CONNECTION_TRACKING_STATE,
	"fragment without the first one of its packet":  flowpb.DropReason_FIRST_LOGICAL_DATAGRAM_FRAGMENT_NOT_FOUND,
	"not in the service's source ranges":            flowpb.DropReason_DENIED_BY_LB_SRC_RANGE_CHECK,
	"the host does not route for other machines":    flowpb.DropReason_POLICY_DENY,
	"denied by policy":                              flowpb.DropReason_POLICY_DENIED,
	"destination is outside the peer's scope":       flowpb.DropReason_POLICY_DENY,
	"the peer's node has not proven its IP":         flowpb.DropReason_UNKNOWN_SENDER,
	"host port is closed to peers":                  flowpb.DropReason_POLICY_DENY,
	"source is outside the peer's scope":            flowpb.DropReason_POLICY_DENY,
}
