package e2e

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/observe/api"
	"causeway/testbed"
	"causeway/testbed/internal/host"
)

// The parties' TCP and UDP echo ports.
var partyPorts = []uint16{7001, 7002, 7003}

// party is a pod, a node or a machine outside, whose sockets are the test's.
type party struct {
	name, netns string // the name as "policy explain" takes it
	v4, v6      netip.Addr
}

// partyAt is one with a single address.
func partyAt(name, netns string, a netip.Addr) *party {
	if a.Is6() {
		return &party{name: name, netns: netns, v6: a}
	}
	return &party{name: name, netns: netns, v4: a}
}

// policyBed is clusters without Kubernetes, with parties.
type policyBed struct{ *mesh }

func newPolicyBed(t *testing.T, o testbed.Options) policyBed {
	t.Helper()
	testenv.Bed(t)
	var err error
	if o.Binary, err = realBinary(); err != nil {
		t.Fatal(err)
	}
	return policyBed{&mesh{T: t, bed: mustUp(t, o)}}
}

// part runs a subtest, after which there is no policy.
func (b policyBed) part(name string, test func(policyBed)) {
	b.Run(name, func(t *testing.T) {
		b := policyBed{&mesh{T: t, bed: b.bed}}
		defer b.deleteAll()
		test(b)
	})
}

// party starts a pod, "CLUSTER/NAMESPACE/NAME", which has the label app=NAME besides.
func (b policyBed) party(name, node string, labels ...string) *party {
	b.Helper()
	parts := strings.Split(name, "/")
	all, err := testbed.ParseLabels(strings.Join(append(labels, "app="+parts[2]), ","))
	b.must(err)
	pod := b.pod(testbed.PodSpec{Cluster: parts[0], Namespace: parts[1], Name: parts[2], Node: node, Labels: all, Command: []string{"sleep", "infinity"}})
	clusters := mustState(b.T, b.bed).Clusters
	addresses := 2
	if slices.ContainsFunc(clusters, func(c testbed.ClusterState) bool { return c.Network.PerPodAddresses() }) {
		addresses = 1 // They are IPv4 only.
	}
	for _, c := range clusters {
		for _, n := range c.Nodes {
			client := b.bed.Client(c.Name, n.Name)
			b.eventually(name+" is known", func() string {
				known, err := client.BPFAddresses(b.Context())
				if n := strings.Count(fmt.Sprint(known), " "+parts[1]+"/"+parts[2]+" "); err == nil && n < addresses {
					return fmt.Sprint(known)
				}
				return ""
			})
			client.Close()
		}
	}
	return b.echoing(&party{name, b.bed.Internals().PodNS(parts[0], parts[2]), pod.Address, pod.Address6})
}

func (b policyBed) node(cluster string, i int) *party {
	c, err := clusterOf(mustState(b.T, b.bed), cluster)
	b.must(err)
	return b.echoing(partyAt("node/"+cluster+"/"+c.Nodes[i].Name, b.bed.Internals().NodeNS(cluster, c.Nodes[i].Name), c.Nodes[i].Address))
}

// outsider is a cluster's etcd host, which is neither a pod nor a node.
func (b policyBed) outsider(cluster string) *party {
	s := mustState(b.T, b.bed)
	c, err := clusterOf(s, cluster)
	b.must(err)
	a := c.KVStore.Address
	return b.echoing(partyAt(a.String(), b.bed.Internals().KVStoreNS(cluster), a))
}

func (b policyBed) must(err error) {
	b.Helper()
	if err != nil {
		b.Fatal(err)
	}
}

func (b policyBed) listen(p *party, port uint16) (tcp net.Listener, udp net.PacketConn) {
	b.Helper()
	b.must(host.InNS(p.netns, func() (err error) {
		if tcp, err = net.Listen("tcp", fmt.Sprint(":", port)); err == nil {
			udp, err = net.ListenPacket("udp", fmt.Sprint(":", port))
		}
		return err
	}))
	b.Cleanup(func() { tcp.Close(); udp.Close() })
	return tcp, udp
}

func (b policyBed) echoing(p *party) *party {
	for _, port := range partyPorts {
		tcp, udp := b.listen(p, port)
		go func() {
			for conn, err := tcp.Accept(); err == nil; conn, err = tcp.Accept() {
				go func() {
					defer context.AfterFunc(b.Context(), func() { conn.Close() })()
					io.Copy(conn, struct{ io.Reader }{conn})
					conn.Close()
				}()
			}
		}()
		go func() {
			for datagram := make([]byte, 1<<16); ; {
				n, from, err := udp.ReadFrom(datagram)
				if err != nil {
					return
				}
				udp.WriteTo(datagram[:n], from)
			}
		}()
	}
	return p
}

func (b policyBed) agent(cluster string) *api.Client {
	c := b.bed.Client(cluster, "node1")
	b.Cleanup(c.Close)
	return c
}

// apply declares policies, and waits for all kernels of the cluster.
func (b policyBed) apply(cluster string, manifests ...string) {
	b.Helper()
	_, err := b.agent(cluster).ApplyPolicies(b.Context(), api.PolicyFile{Manifests: []byte(strings.Join(manifests, "\n---\n"))})
	b.must(err)
	b.await(cluster)
}

func (b policyBed) await(cluster string) (s api.PolicyStatus) {
	b.Helper()
	c := b.agent(cluster)
	b.eventually("policies in "+cluster, func() string {
		var err error
		if s, err = c.PolicyStatus(b.Context()); err != nil {
			return err.Error()
		}
		return strings.Join(s.Waiting, "; ")
	})
	return s
}

func (b policyBed) deleteAll() {
	for _, c := range mustState(b.T, b.bed).Clusters {
		for _, p := range b.await(c.Name).Policies {
			if p.Cluster == c.Name {
				_, err := b.agent(c.Name).DeletePolicy(b.Context(), strings.ReplaceAll(p.Path(), "//", "/"))
				b.must(err)
			}
		}
		b.await(c.Name)
	}
}

// written returns a policy's manifest. The name may be followed by more of the metadata.
func written(kind, name, spec string) string {
	version := map[string]string{"NetworkPolicy": "networking.k8s.io/v1", "ClusterNetworkPolicy": "policy.networking.k8s.io/v1beta1"}[kind]
	if version == "" {
		version = "cilium.io/v2"
	}
	return fmt.Sprintf("{apiVersion: %s, kind: %s, metadata: {name: %s}, spec: {%s}}", version, kind, name, spec)
}

// about returns a NetworkPolicy about the pod of that name, and ciliumAbout Cilium's kind.
func about(app, spec string) string {
	return written("NetworkPolicy", app, "podSelector: {matchLabels: {app: "+app+"}}, "+spec)
}

func ciliumAbout(app, spec string) string {
	return written("CiliumNetworkPolicy", app, "endpointSelector: {matchLabels: {app: "+app+"}}, "+spec)
}

// Allowed traffic can be slow on a busy machine. Denied traffic gets a short
// timeout.
const mayTake, silence = 30 * time.Second, 400 * time.Millisecond

func (p *party) dial(network string, to netip.AddrPort, within time.Duration) (conn net.Conn, err error) {
	err = host.InNS(p.netns, func() (err error) {
		conn, err = net.DialTimeout(network, to.String(), within)
		return err
	})
	return conn, err
}

// echo sends some bytes, and waits for them to come back.
func echo(conn net.Conn, size int, within time.Duration) error {
	conn.SetDeadline(time.Now().Add(within))
	_, err := conn.Write(make([]byte, size))
	if err == nil {
		_, err = io.ReadFull(conn, make([]byte, size))
	}
	return err
}

// attempt is a connection: to a port like "7001", "7001/udp" or "7001/tcp6".
type attempt struct {
	from, to *party
	port     string
	allowed  bool
}

func (a attempt) parts() (network string, to netip.AddrPort) {
	digits, network, _ := strings.Cut(a.port+"/tcp", "/")
	network, _, _ = strings.Cut(network, "/")
	port, _ := strconv.Atoi(digits)
	if strings.HasSuffix(network, "6") {
		return network[:3], netip.AddrPortFrom(a.to.v6, uint16(port))
	}
	return network, netip.AddrPortFrom(a.to.v4, uint16(port))
}

func (a attempt) question() api.PolicyQuestion {
	network, to := a.parts()
	return api.PolicyQuestion{From: a.from.name, To: a.to.name, Port: to.Port(), Protocol: strings.ToUpper(network), IPv6: to.Addr().Is6()}
}

// otherwise describes an unexpected outcome. Denied traffic must time out.
func (a attempt) otherwise() string {
	network, to := a.parts()
	within := silence
	if a.allowed {
		within = mayTake
	}
	conn, err := a.from.dial(network, to, within)
	if err == nil {
		defer conn.Close()
		// A datagram goes in fragments, and may get lost.
		for until := time.Now().Add(within); network == "udp" && time.Now().Before(until); {
			if err = echo(conn, 3000, silence); err == nil {
				break
			}
		}
		if network == "tcp" && a.allowed {
			err = echo(conn, 3000, within)
		}
	}
	silent := errors.Is(err, os.ErrDeadlineExceeded) || errors.Is(err, context.DeadlineExceeded)
	if (a.allowed && err == nil) || (!a.allowed && silent) {
		return ""
	}
	return fmt.Sprintf("%s → %s:%s: error %v, and allowed is to be %v", a.from.name, a.to.name, a.port, err, a.allowed)
}

// happen makes all attempts at once.
func (b policyBed) happen(attempts ...attempt) {
	b.Helper()
	var all sync.WaitGroup
	said := make([]string, len(attempts))
	for i, a := range attempts {
		all.Go(func() { said[i] = a.otherwise() })
	}
	all.Wait()
	for _, problem := range said {
		if problem != "" {
			b.Error(problem)
		}
	}
}

// want is happen, and also checks that "policy explain" agrees.
func (b policyBed) want(attempts ...attempt) {
	b.Helper()
	b.happen(attempts...)
	for _, a := range attempts {
		if answers, err := b.agent("east").ExplainPolicy(b.Context(), a.question()); err != nil || answers[0].Allowed != a.allowed {
			b.Errorf("explain says %+v, %v, and allowed is to be %v", answers, err, a.allowed)
		}
	}
}

// typed runs "clustermesh policy" on east's first node, with a file as its input.
func (b policyBed) typed(input string, args ...string) (string, int) {
	b.Helper()
	return run(b.T, b.bed, "east/node1", append([]string{"sh", "-c", `printf %s "$0" | clustermesh policy "$@" 2>&1`, input}, args...)...)
}
