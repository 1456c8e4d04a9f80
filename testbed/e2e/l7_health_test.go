package e2e

import (
	"fmt"
	"net"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"causeway/internal/dev/testenv"
	"causeway/testbed"
	"causeway/testbed/internal/host"
)

// serveGRPCOnly adds a plain gRPC server at port 9000 of a pod. It succeeds
// whatever the pod's HTTP port reports.
func (m *mesh) serveGRPCOnly(cluster, pod string) {
	var l net.Listener
	err := host.InNS(m.bed.Internals().PodNS(cluster, pod), func() (err error) {
		l, err = net.Listen("tcp", ":9000")
		return err
	})
	if err != nil {
		m.Fatal(err)
	}
	server := grpc.NewServer(grpc.UnknownServiceHandler(func(_ any, s grpc.ServerStream) error {
		in := new(wrapperspb.StringValue)
		if err := s.RecvMsg(in); err != nil {
			return err
		}
		s.SetHeader(metadata.Pairs(testbed.ServedByHeader, cluster+"/"+pod))
		return s.SendMsg(in)
	}))
	go server.Serve(l)
	m.Cleanup(server.Stop)
}

// TestL7HealthOfTwoPorts runs the example under "Health checks" in docs/use/l7.md.
func TestL7HealthOfTwoPorts(t *testing.T) {
	testenv.Release(t, testenv.L7)
	testenv.Tools(t, "curl")
	parallel(t)
	m := newMesh(t)
	for _, cluster := range []string{"east", "west"} {
		for _, node := range m.nodesOf(cluster) {
			m.serveGRPCOnly(cluster, "shop-"+node)
		}
	}
	m.apply(strings.Replace(l7Shop(`, causeway.io/clusters: "east=90,west=10", causeway.io/l7-health: "http:/healthz", service.cilium.io/forwarding-mode: dsr`),
		"ports: [", "ports: [{name: grpc, port: 9000, appProtocol: grpc}, ", 1))
	set := func(cluster, health string) {
		for _, node := range m.nodesOf(cluster) {
			run(t, m.bed, cluster+"/pod:shop-"+node, "curl", "-sS", "http://127.0.0.1:8080/"+health)
		}
	}
	want := func(what string, least, most int, problem bool) {
		m.eventually(what, func() string {
			r, err := m.loadIn(t.Context(), "east", []string{"--url", strings.TrimSuffix(m.shop, "/") + ":9000/",
				"--protocol", "grpc", "--requests", "200", "--rate", "500", "--timeout", "5s"})
			status, _ := m.cli("status", "-o", "json")
			if err != nil || r.Failed > 0 || r.By["east"] < least || r.By["east"] > most ||
				strings.Contains(status, "shop:grpc/TCP has no healthy backend") != problem {
				return fmt.Sprintf("%v, %s\n%s", err, brief(r), status)
			}
			return ""
		})
	}
	want("90:10", 176, 184, false)
	set("east", "sick")
	want("failover to west", 0, 0, false)
	set("west", "sick")
	want("90:10 without a healthy backend", 176, 184, true)
	if err := m.bed.Kill(t.Context(), testbed.Victim{Kind: "cluster", Cluster: "west"}); err != nil {
		t.Fatal(err)
	}
	want("nothing for dead nodes", 200, 200, true)
	set("east", "well")
	want("recovery", 200, 200, false)
}
