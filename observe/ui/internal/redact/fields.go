package redact

import (
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"sync"
	"time"

	"causeway/identity"
	"causeway/lb"
	"causeway/observe/api"
	"causeway/observe/flow"
	"causeway/policy"
)

// A class divides a struct's fields. Only shown has an effect. hidden records that
// the others were considered, and "*" stands for all of them in a type that
// describes no namespace.
//
// Before you add a field to shown, check whether it can name or count something in
// another namespace than its object's. If so, also clear it in the function that
// handles its type.
type class struct{ shown, hidden string }

func of[T any]() reflect.Type { return reflect.TypeFor[T]() }

var classes = sync.OnceValue(func() map[reflect.Type]class {
	return map[reflect.Type]class{
		of[api.Status](): {
			"Version Cluster Node Encryption Gossip Stores Peers Unreachable Services",
			"OK Problems Degraded ProblemDetails ClusterID Address PodCIDR Started Datapath NodeNumber PodRanges BigTCP Routing " +
				"L7 Kubernetes Exporter Tables Refusals Transit Announcements Drained PathCheck Behind Maps Credentials " +
				"DNSDelegations Federated Resources Companions PolicyMode Migration FormerPeers Acknowledged MoreServices " +
				"Findings",
		},
		of[api.EncryptionSummary](): {"Mode Nodes", "*"},
		of[api.Members]():           {"Nodes Clusters", "*"},
		of[api.NodeLiveness]():      {"Liveness Here", "*"},
		of[identity.Liveness]():     {"Cluster Node State Probe Since", "*"},
		of[identity.Reach]():        {"Cluster State LinkDown Since", "*"},
		of[api.Store]():             {"Local Members MembersAway Connected LastContact", "*"},
		of[api.Peer]():              {"Name State StateSince Path Out In Version Gossip Control", "*"},
		of[api.Plane]():             {"OK", "*"},
		of[api.Path]():              {"OK Known RTT Loss MTU", "*"},
		of[api.Unreachable]():       {"From Cluster Nodes Count Total Since", "*"},

		of[api.History]():     {"Events Missing", ""},
		of[api.Event]():       {"At Kind Cluster Peer Node Service Import Certificate Expires To Lost Reason Lasted ByProxy Removed Late OnlyAt", "Message"},
		of[api.LostCluster](): {"Cluster Why", ""},

		of[api.ServiceSummary](): {"Global Detail Others", ""},
		of[api.GlobalService]():  {"Name Import Clusters Problem FailedFrontend Mismatch Serving", ""},
		of[api.Mismatch]():       {"ID Message Failing", ""},
		of[api.BackendCount]():   {"Serving All", ""},
		of[api.Serving]():        {"Clusters Shares Reason Code Failing", ""},
		of[api.Service]():        {"Name Import ImportProblem Mismatch Declared Frontends Backends Routes Withheld", "Routed Mistakes Stale Views Unanswered"},
		of[lb.Withheld]():        {"Cluster Service Port Missing Client Weaker", ""},
		of[api.Frontend]():       {"Frontend Status Serving", "Real MaglevFull"},
		of[api.Backend]():        {"Target Status Pod", ""},
		of[api.RowStatus]():      {"Error", "*"},
		of[lb.Name]():            {"Namespace Name", ""},
		of[lb.Service]():         {"Cluster Name Global Shared ClusterIPs ExternalIPs Ports Selector Annotations", "*"},
		of[lb.ServicePort]():     {"Name Protocol Port TargetPort TargetName NodePort AppProtocol", "*"},
		of[lb.Frontend]():        {"FrontendKey ServicePort Cluster Affinity Split", "*"},
		of[lb.FrontendKey]():     {"Address Port Protocol Outside", "*"},
		of[lb.PortKey]():         {"NodeLocal", "*"},
		of[lb.Split]():           {"Clusters Kind Nearest Strict Setting Reason Code", ""},
		of[lb.SplitCluster]():    {"Name Weight", "*"},
		of[lb.Target]():          {"TargetKey Cluster Node Local Real Terminating Standby Quarantined NodeDown Drained", "*"},
		of[lb.TargetKey]():       {"Address Number", "*"},
		of[lb.Route]():           {"Options", "*"},
		of[lb.L7Options]():       {"Affinity Weights Failover", "*"},
		of[lb.ClusterWeight]():   {"Cluster Weight", ""},

		of[api.PolicyStatus](): {"Cluster Mode Policies WaitingNodes Problems", "Accepted Nodes Waiting"},
		of[api.Policy](): {
			"Ref Audit Ignored Offered BetweenClusters Pending Refused", "Version Warning Shared NeedsKeys KeyProblem AwaitsKey",
		},
		of[policy.Mode]():      {"Enforcement Audit Nodes BetweenClusters NoHostFirewall NoClusterPolicies Plugin", "Source Problem"},
		of[policy.Ref]():       {"Cluster Kind Namespace Name", ""},
		of[api.PolicyRules]():  {"Ref Audit Ignored Offered Refused Specs", ""},
		of[api.PolicySpec]():   {"Subject DefaultDeny Rules", ""},
		of[api.PolicyRule]():   {"Name Direction Action Peers Ports L7 Authenticated", ""},
		of[api.PolicyAnswer](): {"Allowed Egress Ingress", "From To Port Protocol Via AskNode Notes"},
		of[api.PolicySide]():   {"Node Allowed Policy Rule", "Why Nearly Audit Mode"},

		of[api.GatewayList]():        {"Gateways Routes ServiceRoutes Problems Incomplete", "Filters Certificates Outage"},
		of[api.ObjectRef]():          {"Kind Namespace Name", ""},
		of[api.Gateway]():            {"ObjectRef Addresses OnNodes Listeners", "ClusterIPs Announcements"},
		of[api.GatewayListener]():    {"Name From Protocol Port NodePort Hostname Routes Certificates", ""},
		of[api.GatewayCertificate](): {"ObjectRef DNSNames NotBefore NotAfter", ""},
		of[api.GatewayRoute]():       {"ObjectRef Hostnames Backends Problems", ""},
		of[api.RouteBackend]():       {"Service Ready Invalid External", ""},
		of[api.ServiceRoute]():       {"Service Route", "Clients"},
		of[api.GatewayObject]():      {"ObjectRef Problems", "Action"},

		of[flow.Item](): {"Record Lost Nodes", ""},
		of[flow.Record](): {
			"Time Node Sequence Kind Event Verdict Direction Protocol Source Destination Service Total Added Flags " +
				"ReplyFlags ICMP Encrypted Authenticated Overdue Moved Repeat Proxied Reason Detail Policies Request DNS", "",
		},
		of[flow.End]():          {"IP Port Identity Who", ""},
		of[flow.Who]():          {"Cluster Node Namespace Pod Workload WorkloadKind Labels Locality Real Names Services", "Hint"},
		of[identity.Locality](): {"Region Zone ZoneID", ""},
		of[flow.Service]():      {"Name Import Address Upstream", ""},
		of[flow.Counts]():       {"Packets Bytes ReplyPackets ReplyBytes", ""},
		of[flow.ICMP]():         {"Type Code ID", ""},
		of[flow.Policy]():       {"Cluster Kind Namespace Name", ""},
		of[flow.Request](): {
			"Protocol TLS Method Host Path Status GRPC Latency Retries Local TraceID Sampled Parent Route", "",
		},
		of[flow.DNS](): {"Query Type RCode IPs CNAMEs TTL Unresolved", ""},
		// Without what a node has lost or omitted, a partial result would look complete.
		of[flow.Lost](): {"Node Count Where", ""},
		of[flow.NodeState](): {
			"Node Error Version Started Complete FailuresComplete", "Buffered Capacity Seen Lost Rate",
		},
		of[flow.Graph]():   {"Window Edges Omitted Missing Lost Series Restarted", ""},
		of[flow.Series]():  {"From To Points", ""},
		of[flow.Point]():   {"Start Connections Requests Failures Bytes", ""},
		of[flow.Edge]():    {"EdgeKey Tally Egress Ingress", ""},
		of[flow.EdgeKey](): {"From To Service Protocol Port Gateway Route", ""},
		of[flow.Vertex]():  {"Cluster Namespace Workload Host Kind", ""},
		of[flow.Tally]():   {"Counts Connections Requests Carriers Errors Latency Drops Denials Failures", ""},
		of[flow.Failures](): {
			"Refused Unanswered Denied NoBackend Reset Truncated Abandoned HTTP GRPC Dropped Unresolved", "",
		},

		// Of filters, those are shown to the nodes that match a record and its redacted
		// copy alike. Any other could probe what is hidden.
		of[flow.Filter](): {
			"Source Destination Kinds Verdicts Directions Protocols Reasons Statuses Methods Failures",
			"Services Nodes Policies Paths Queries TraceIDs Routes",
		},
		of[flow.EndFilter](): {"Clusters Ports", "Pods Workloads Labels Identities IPs Names"},
	}
})

// shownFields has the indexes of each class's shown fields.
var shownFields = sync.OnceValue(func() map[reflect.Type][]int {
	all := map[reflect.Type][]int{}
	for t, c := range classes() {
		for i := range t.NumField() {
			if slices.Contains(strings.Fields(c.shown), t.Field(i).Name) {
				all[t] = append(all[t], i)
			}
		}
	}
	return all
})

// isScalar reports whether values of a type have no fields to classify.
func isScalar(t reflect.Type) bool {
	switch t.Kind() {
	case reflect.Struct:
		return t == of[time.Time]() || t == of[netip.Addr]() || t == of[netip.AddrPort]()
	case reflect.Pointer, reflect.Slice, reflect.Map, reflect.Array, reflect.Interface:
		return false
	}
	return true
}

// listed returns a deep copy that has only the shown fields.
func listed[T any](from T) (to T) {
	copyShown(reflect.ValueOf(&to).Elem(), reflect.ValueOf(&from).Elem())
	return to
}

func copyShown(to, from reflect.Value) {
	switch t := from.Type(); {
	case isScalar(t):
		to.Set(from)
	case t.Kind() == reflect.Struct:
		for _, i := range shownFields()[t] {
			copyShown(to.Field(i), from.Field(i))
		}
	case from.IsZero():
	case t.Kind() == reflect.Pointer:
		to.Set(reflect.New(t.Elem()))
		copyShown(to.Elem(), from.Elem())
	case t.Kind() == reflect.Slice:
		to.Set(reflect.MakeSlice(t, from.Len(), from.Len()))
		for i := range from.Len() {
			copyShown(to.Index(i), from.Index(i))
		}
	case t.Kind() == reflect.Map:
		to.Set(reflect.MakeMapWithSize(t, from.Len()))
		for key, value := range from.Seq2() {
			element := reflect.New(t.Elem()).Elem()
			copyShown(element, value)
			to.SetMapIndex(key, element)
		}
	}
}
