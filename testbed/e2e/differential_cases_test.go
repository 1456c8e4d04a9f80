package e2e

import (
	"fmt"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strings"

	"causeway/observe/api"
)

// Kinds of cases, by the way that a connection takes.
const (
	kindSameNode       = "pod on the same node"
	kindOtherNode      = "pod on another node"
	kindOtherCluster   = "pod in another cluster"
	kindNode           = "node"
	kindExternalHost   = "external host"
	kindSharedIP       = "name that shares its IP"
	kindContestedName  = "inspected name, IP shared with L4 name"
	kindClusterName    = "name of a Gateway or pod"
	kindClusterIP      = "cluster IP"
	kindL7Service      = "cluster IP with lb-l7"
	kindRouteToService = "mesh route to another Service"
	kindRouteRewrite   = "mesh route that rewrites"
	kindNodePort       = "node port"
	kindPoolAnnouncer  = "pool address, backend on the announcer"
	kindPoolElsewhere  = "pool address, backend elsewhere"
	kindRelayedCIDR    = "external client by CIDR after SNAT"
	kindGateway        = "Gateway at its own address"
	kindNodeGateway    = "Gateway on the nodes"
	kindDNS            = "DNS server"
)

// casesPerRound is the number of cases of each kind. A pod's kind depends on the
// client, so those are drawn together.
var casesPerRound = map[string]int{
	"": 36, kindNode: 10, kindExternalHost: 12,
	kindSharedIP: 24, kindClusterName: 8, kindClusterIP: 12, kindL7Service: 8,
	kindRouteToService: 8, kindRouteRewrite: 8, kindNodePort: 24,
	kindPoolAnnouncer: 10, kindPoolElsewhere: 20, kindGateway: 16, kindNodeGateway: 10,
}

// diffContent is a client's payload.
type diffContent string

const (
	sendsTCP   diffContent = "TCP" // explain does not get the payload
	sendsUDP   diffContent = "UDP"
	sendsHTTP  diffContent = "HTTP"
	sendsHTTPS diffContent = "HTTPS"
	sendsQuery diffContent = "DNS"
)

var (
	// diffNames are pairs of names that share an IP.
	diffNames   = []string{"api", "login", "cdn", "files"}
	diffMethods = []string{"GET", "DELETE"}
	diffPaths   = []string{"/", "/admin/x", "/old/x", "/public/x"}
)

// siblingOf returns the other name at a name's IP, or "".
func siblingOf(name string) string {
	if i := slices.Index(diffNames, name); i >= 0 {
		return diffNames[i^1]
	}
	return ""
}

// diffCase is one connection and the matching explain query.
type diffCase struct {
	kind    string
	from    *diffPeer
	target  string
	to      netip.AddrPort
	content diffContent
	// host is the Host header, the SNI or the name in a query.
	host, method, path string
	// fromText and toText are explain's arguments, and agent is the one it queries.
	fromText, toText, agent string
	// byCLI runs the command, which finds the right agent by itself.
	byCLI bool
}

func (c diffCase) question() api.PolicyQuestion {
	q := api.PolicyQuestion{From: c.fromText, To: c.toText, Port: c.to.Port(), Protocol: "TCP", IPv6: c.to.Addr().Is6()}
	switch c.content {
	case sendsUDP:
		q.Protocol = "UDP"
	case sendsQuery:
		q.Protocol = "UDP"
		q.Query = c.host
	case sendsHTTP:
		q.Request = c.method + " " + c.path
		q.Headers = []string{"Host: " + c.host}
	case sendsHTTPS:
		q.Request = c.method + " " + c.path
		q.ServerName = c.host
	}
	return q
}

// command returns the CLI's arguments for the same question.
func (c diffCase) command() []string {
	q := c.question()
	to := net.JoinHostPort(q.To, fmt.Sprint(q.Port, "/", q.Protocol))
	argv := []string{"clustermesh", "policy", "explain", "--node", c.agent, q.From, to}
	for _, flag := range [][2]string{
		{"--request", q.Request}, {"--header", strings.Join(q.Headers, "")},
		{"--server-name", q.ServerName}, {"--query", q.Query},
	} {
		if flag[1] != "" {
			argv = append(argv, flag[:]...)
		}
	}
	if q.IPv6 {
		argv = append(argv, "-6")
	}
	return argv
}

func (c diffCase) String() string {
	argv := c.command()
	for i, arg := range argv {
		if strings.ContainsAny(arg, " [") {
			argv[i] = "'" + arg + "'"
		}
	}
	return fmt.Sprintf("%s from %s to %s, %s\n    %s", c.content, c.from.name, c.target, c.to, strings.Join(argv, " "))
}

// diffDice draws policies and cases for a test-bed.
type diffDice struct {
	policyDice
	bed *diffBed
}

func pick[T any](d diffDice, all []T) T { return all[d.IntN(len(all))] }

func (d diffDice) chance(percent int) bool { return d.IntN(100) < percent }

// lookups has the resolvers query some names. What they learn stays for later
// rounds, so the names that share an IP become known one by one.
func (d diffDice) lookups() (all []diffCase) {
	b := d.bed
	server := b.dns.v4
	if b.ipv6() {
		server = b.dns.v6
	}
	for _, from := range b.resolvers {
		for _, name := range slices.Sorted(maps.Keys(b.zone)) {
			if d.chance(60) && (inEast(from) || name != "gateway") {
				all = append(all, diffCase{
					kind: kindDNS, from: from, target: b.dns.name, to: netip.AddrPortFrom(server, 53),
					content: sendsQuery, host: name + diffDomain,
					fromText: from.name, toText: b.dns.name, agent: from.cluster + "/" + from.node,
				})
			}
		}
	}
	return all
}

func (d diffDice) cases() []diffCase {
	all := slices.Concat(d.contestedCases(), d.relayedCases())
	for _, kind := range slices.Sorted(maps.Keys(casesPerRound)) {
		targets := slices.DeleteFunc(slices.Clone(d.bed.targets), func(t *diffTarget) bool { return t.kind != kind })
		for i := range casesPerRound[kind] {
			switch kind {
			case kindSharedIP:
				all = append(all, d.caseOfName(kind, pick(d, d.bed.resolvers), pick(d, diffNames)))
				if last := &all[len(all)-1]; i < 2 {
					last.byCLI, last.agent = true, last.from.cluster+"/"+d.of("node1", "node2")
				}
			case kindClusterName:
				all = append(all, d.caseOfName(kind, pick(d, d.bed.resolvers[:2]), d.of("gateway", "gateway", "pod")))
			default:
				target := pick(d, targets)
				all = append(all, d.caseOf(d.clientOf(target), target))
			}
		}
	}
	return all
}

// contestedCases sends HTTPS to the contested names whose siblings are known too.
func (d diffDice) contestedCases() (all []diffCase) {
	b := d.bed
	for _, from := range b.resolvers {
		for _, name := range slices.Repeat(b.applied.contested[from], 4) {
			c := d.caseOfName(kindSharedIP, from, name)
			c.content, c.to = sendsHTTPS, netip.AddrPortFrom(c.to.Addr(), httpsPort)
			if from.resolved[diffName{c.host, b.ipv6()}] && from.resolved[diffName{siblingOf(name) + diffDomain, b.ipv6()}] {
				c.kind = kindContestedName
			}
			all = append(all, c)
		}
	}
	return all
}

// relayedCases has external clients reach pods under a clientRangePolicy through
// another node.
func (d diffDice) relayedCases() (all []diffCase) {
	for _, t := range d.bed.targets {
		if t.kind != kindPoolElsewhere || !strings.Contains(t.backends[0].name, "/red/") ||
			!slices.Contains(d.bed.applied.withRanges, t.backends[0].cluster) {
			continue
		}
		for _, from := range d.bed.outsiders {
			c := d.caseOf(from, t)
			c.kind = kindRelayedCIDR
			all = append(all, c)
		}
	}
	return all
}

// clientOf prefers pods, and for a Service's external addresses external hosts.
func (d diffDice) clientOf(t *diffTarget) *diffPeer {
	all := slices.Concat(d.bed.clients(), d.bed.pods)
	if t.peer == nil {
		all = slices.Concat(all, slices.Repeat(d.bed.outsiders, 5))
	}
	return pick(d, slices.DeleteFunc(all, func(p *diffPeer) bool { return !t.admits(p) }))
}

func (d diffDice) caseOf(from *diffPeer, t *diffTarget) diffCase {
	ipv6 := d.bed.ipv6()
	if d.chance(25) && from.isPod() && t.address(!ipv6).IsValid() {
		ipv6 = !ipv6
	}
	contents := []diffContent{sendsTCP, sendsUDP, sendsHTTP, sendsHTTP, sendsHTTPS, sendsHTTPS}
	contents = slices.DeleteFunc(contents, func(c diffContent) bool { return t.ports[c] == 0 })
	c := newDiffCase(from, t, pick(d, contents), ipv6)
	c.host, c.method, c.path = pick(d, diffNames)+diffDomain, pick(d, diffMethods), pick(d, diffPaths)
	if d.chance(50) && t.alias != "" {
		c.toText = t.alias
	}
	// A cluster knows only its own Gateways and pool. Otherwise the client's agent
	// is asked, as by the CLI, which needs the names that the client has resolved.
	anywhere := d.of("east/node1", "east/node2")
	switch owned := t.peer == nil && !inEast(from); {
	case !inMesh(from) && t.peer != nil:
		c.agent = t.peer.cluster + "/node1"
	case owned && (t.kind != kindNodePort || !inMesh(from) || d.chance(50)):
		c.agent = anywhere
	case d.chance(50) && !slices.Contains(d.bed.resolvers, from):
		c.agent = anywhere
	}
	return c
}

// caseOfName asks by the name only if the client has resolved it: otherwise
// explain cannot know its address.
func (d diffDice) caseOfName(kind string, from *diffPeer, name string) diffCase {
	c := d.caseOf(from, d.bed.zone[name])
	c.kind = kind
	c.host = name + diffDomain
	if d.chance(75) && from.resolved[diffName{c.host, c.to.Addr().Is6()}] {
		c.toText = c.host
	}
	return c
}

func newDiffCase(from *diffPeer, t *diffTarget, content diffContent, ipv6 bool) diffCase {
	c := diffCase{
		kind: t.kind, from: from, target: t.name, to: netip.AddrPortFrom(t.address(ipv6), t.ports[content]), content: content,
		host: "api" + diffDomain, method: "GET", path: "/admin",
		fromText: from.name, toText: t.address(ipv6).String(), agent: from.cluster + "/" + from.node,
	}
	switch {
	case t.kind != "":
	case t.peer.cluster != from.cluster:
		c.kind = kindOtherCluster
	case t.peer.node != from.node:
		c.kind = kindOtherNode
	default:
		c.kind = kindSameNode
	}
	return c
}
