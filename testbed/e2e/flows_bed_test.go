package e2e

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"causeway/observe/flow"
	"causeway/testbed"
	"causeway/testbed/internal/host"
)

// flowBed has two clusters of two nodes, with:
//
//	east/default/client  on node1
//	east/default/near    on node2, a backend
//	west/default/far     on node1, a backend
//	east/kube-system/dns on node2, which resolves api.* to outside
//
// Every pod has the label app=NAME and echoes at partyPorts. The backends serve
// HTTP/1 and h2c at port 8080, and TLS at 8443.
type flowBed struct {
	policyBed
	client, near, far, dns *party
	// servers are the HTTP servers of near and far.
	servers []*httptest.Server
	// outside is a machine that is neither a pod nor a node.
	outside *party
	// These are east's cluster IPs of Services in the default namespace, all with
	// port 80. shop and sales are global, and sales is balanced at L7. empty has no
	// backends.
	shop, sales, empty *party
	// since is the start of the current part.
	since time.Time
}

func flowService(name, annotations, selector string) string {
	return fmt.Sprintf(`{apiVersion: v1, kind: Service, metadata: {name: %s, annotations: {service.cilium.io/global: "true", %s}},
  spec: {ipFamilyPolicy: PreferDualStack, selector: {sells: %q}, ports: [{port: 80, targetPort: 8080}]}}`, name, annotations, selector)
}

func newFlowBed(p policyBed) flowBed {
	b := flowBed{policyBed: p, since: time.Now()}
	b.client, b.dns, b.outside = p.party("east/default/client", "node1"), p.party("east/kube-system/dns", "node2"), p.outsider("east")
	b.near, b.far = p.party("east/default/near", "node2", "sells=yes"), p.party("west/default/far", "node1", "sells=yes")
	b.servers = append(p.webServers(b.near), p.webServers(b.far)...)
	p.nameServer(b.dns, map[string]netip.Addr{"api": b.outside.v4})
	service := func(name, annotations, selector string) *party {
		ips := p.declare(flowService(name, annotations, selector), "west", "east")
		return &party{name: "service/" + name, v4: addr(ips[0]), v6: addr(ips[1])}
	}
	b.shop, b.empty, b.sales = service("shop", "", "yes"), service("empty", "", "no"), service("sales", "service.cilium.io/lb-l7: enabled", "yes")
	for _, backend := range []*party{b.near, b.far} {
		for _, to := range []*party{b.shop, b.sales} {
			b.eventually(to.name+" reaches "+backend.name, func() string {
				if _, body := b.get(b.client, to.at(80), "/ready"); !strings.HasPrefix(body, backend.name) {
					return "the response is " + body
				}
				return ""
			})
		}
	}
	return b
}

// part runs a subtest that sees only its own records, and deletes its policies.
func (b flowBed) part(name string, test func(flowBed)) {
	b.policyBed.part(name, func(p policyBed) {
		b.policyBed = p
		b.since = time.Now()
		test(b)
	})
}

// closeBackendConnections closes the backends' HTTP connections, and waits until
// their other ends have closed too.
//
// The L7 proxy pools its connections to the backends for a minute, with the client
// as their source. Policies also apply to open connections, so a TCP keepalive or a
// FIN on one of them would be recorded as a further verdict.
func (b flowBed) closeBackendConnections() {
	b.Helper()
	b.eventually("the backends' connections are closed", func() string {
		for _, s := range b.servers {
			s.CloseClientConnections()
		}
		for _, backend := range []*party{b.near, b.far} {
			var sockets []*netlink.Socket
			b.must(host.InNS(backend.netns, func() (err error) {
				sockets, err = netlink.SocketDiagTCP(unix.AF_INET6) // The listeners are dual-stack.
				return err
			}))
			for _, s := range sockets {
				if s.State != netlink.TCP_LISTEN && s.State != netlink.TCP_TIME_WAIT {
					return fmt.Sprintf("%s has a socket in TCP state %d: %+v", backend.name, s.State, s.ID)
				}
			}
		}
		return ""
	})
}

func (p *party) at(port uint16) netip.AddrPort { return netip.AddrPortFrom(p.v4, port) }

// connect opens a TCP connection. A Service is balanced at L4 only for sockets
// from a node's cgroup, so a process in the pod opens it and this one takes it over.
func (b flowBed) connect(from *party, to netip.AddrPort) (net.Conn, error) {
	parts := strings.Split(from.name, "/")
	if len(parts) != 3 || parts[0] == "node" {
		return from.dial("tcp", to, mayTake)
	}
	pod := testbed.Target{Cluster: parts[0], Pod: parts[2]}
	ctx, cancel := context.WithTimeout(b.Context(), mayTake)
	var process sync.WaitGroup
	defer process.Wait()
	defer cancel()
	output, w := io.Pipe()
	defer output.Close()
	process.Go(func() {
		script := fmt.Sprintf("exec 3<>/dev/tcp/%s/%d && echo $$ && exec sleep infinity", to.Addr(), to.Port())
		_, err := b.bed.Exec(ctx, pod, []string{"bash", "-c", script}, testbed.Stdio{Out: w, Err: w})
		w.CloseWithError(err)
	})
	line, err := bufio.NewReader(output).ReadString('\n')
	pid, _ := strconv.Atoi(strings.TrimSpace(line))
	if pid == 0 {
		return nil, cmp.Or(err, errors.New(line))
	}
	pidfd, err := unix.PidfdOpen(pid, 0)
	b.must(err)
	defer unix.Close(pidfd)
	fd, err := unix.PidfdGetfd(pidfd, 3, 0)
	b.must(err)
	socket := os.NewFile(uintptr(fd), "socket")
	defer socket.Close()
	return net.FileConn(socket)
}

// get sends one HTTP/1.1 request on a new connection, and returns the client's
// port and the body or an error. headers are "Name: value".
func (b flowBed) get(from *party, to netip.AddrPort, target string, headers ...string) (port uint16, body string) {
	conn, err := b.connect(from, to)
	if err != nil {
		return 0, err.Error()
	}
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(mayTake))
	fmt.Fprintf(conn, "GET %s HTTP/1.1\r\n%s\r\n\r\n", target, strings.Join(append(headers, "Host: shop", "Connection: close"), "\r\n"))
	response, err := io.ReadAll(conn)
	_, body, _ = strings.Cut(string(response), "\r\n\r\n")
	if err != nil {
		body = err.Error()
	}
	return netip.MustParseAddrPort(conn.LocalAddr().String()).Port(), body
}

// records returns the flows that CLUSTER/NODE has recorded during this subtest.
func (b flowBed) records(node string, include ...flow.Filter) (all []*flow.Record) {
	b.Helper()
	at, err := testbed.ParseNode(node)
	b.must(err)
	client := b.bed.Client(at.Cluster, at.Node)
	defer client.Close()
	b.must(client.Observer().Observe(b.Context(), flow.Query{Scope: flow.Node, Since: b.since, Include: include}, func(item flow.Item) error {
		if item.Record != nil {
			all = append(all, item.Record)
		}
		return nil
	}))
	return all
}

// wantRecords waits until a node's matching records are exactly those described,
// in any order, and returns them. Updates of counts are left out.
func (b flowBed) wantRecords(node string, filter flow.Filter, want ...string) (all []*flow.Record) {
	b.Helper()
	slices.Sort(want)
	b.eventually("records of "+node, func() string {
		all = slices.DeleteFunc(b.records(node, filter), func(r *flow.Record) bool { return r.Event == flow.Updated })
		var got []string
		for _, r := range all {
			got = append(got, describeRecord(r))
		}
		slices.Sort(got)
		if !slices.Equal(got, want) {
			return fmt.Sprintf("\n%s\nwant:\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
		}
		return ""
	})
	return all
}

func ofKinds(kinds ...flow.Kind) flow.Filter { return flow.Filter{Kinds: kinds} }

func fromPorts(ports ...uint16) flow.Filter { return flow.Filter{Source: flow.EndFilter{Ports: ports}} }

func describeRecord(r *flow.Record) string {
	words := []string{
		cmp.Or(string(r.Event), string(r.Kind)), string(r.Verdict), string(r.Direction),
		describeEnd(r.Source), ">", fmt.Sprint(describeEnd(r.Destination), ":", r.Destination.Port),
	}
	if r.Service != nil {
		words = append(words, "via", r.Service.Name.Name)
	}
	if q := r.Request; q != nil {
		words = append(words, q.Protocol, q.Method, q.Path, cmp.Or(http.StatusText(q.Status), "-"), q.Parent, q.Route)
	}
	if d := r.DNS; d != nil {
		words = append(words, r.Protocol, d.Type, d.Query, d.RCode)
	}
	words = append(words, r.Reason)
	for _, p := range r.Policies {
		words = append(words, p.Kind+"/"+p.Name)
	}
	return strings.Join(strings.Fields(strings.Join(words, " ")), " ")
}

func describeEnd(e flow.End) string {
	if e.Pod != "" {
		return e.Cluster + "/" + e.Namespace + "/" + e.Pod
	}
	return strings.TrimPrefix(e.WorkloadKind+"/"+e.Workload, "/") + strings.Join(append([]string{""}, e.Names...), "=")
}
