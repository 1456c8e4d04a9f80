package e2e

import (
	"fmt"
	"io"
	"net"
	"strings"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/testbed"
)

// udpGateway has a weighted route at port 5300, and at 5301 one with a missing
// backend.
const udpGateway = `apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: udp, annotations: {%s}}
spec:
  gatewayClassName: causeway
  listeners: [{name: split, port: 5300, protocol: UDP}, {name: broken, port: 5301, protocol: UDP}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: UDPRoute
metadata: {name: split}
spec:
  parentRefs: [{name: udp, sectionName: split}]
  rules: [{backendRefs: [{name: blue, port: 80, weight: 75}, {name: green, port: 80, weight: 25}, {name: shop, port: 80, weight: 0}]}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: UDPRoute
metadata: {name: broken}
spec:
  parentRefs: [{name: udp, sectionName: broken}]
  rules: [{backendRefs: [{name: blue, port: 80}, {name: missing, port: 80}]}]
`

// meshRoute sends the requests for a Service without endpoints to shop.
const meshRoute = `apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: front}
spec:
  parentRefs: [{group: "", kind: Service, name: front, port: 80}]
  rules: [{backendRefs: [{name: shop, port: 80}]}]
`

// udpResponder declares a Service whose pod responds to datagrams with its name.
func (e *edge) udpResponder(name string) {
	e.Helper()
	e.declare(name, name, "")
	e.listenIn(name, func() (io.Closer, error) {
		socket, err := net.ListenPacket("udp", ":8080")
		go func() {
			for buffer := make([]byte, 100); err == nil; {
				_, from, err := socket.ReadFrom(buffer)
				if err != nil {
					return
				}
				socket.WriteTo([]byte(name), from)
			}
		}()
		return socket, err
	})
}

// udpFlows counts the responses to n new flows from outside. "" counts the flows
// that were rejected or got no response in time.
func (e *edge) udpFlows(port string, n int, within time.Duration) map[string]int {
	e.Helper()
	counts := map[string]int{}
	for range n {
		conn, err := e.dial(e.Context(), "udp", port)
		e.must(err)
		defer conn.Close() // so that no port is used twice
		conn.SetDeadline(time.Now().Add(within))
		conn.Write([]byte("hello"))
		buffer := make([]byte, 100)
		size, _ := conn.Read(buffer)
		counts[string(buffer[:size])]++
	}
	return counts
}

// TestGatewayUDPAndMeshRoutes covers the routes that the agent programs into the
// kernel, also after it restarts without etcd.
func TestGatewayUDPAndMeshRoutes(t *testing.T) {
	testenv.Release(t, testenv.Gateway)
	t.Parallel()
	e := newEdge(newMesh(t))
	e.udpResponder("blue")
	e.udpResponder("green")
	e.declare("shop", "shop", `service.cilium.io/global: "true", causeway.io/clusters: "west=1"`)
	front := e.declare("front", "nobody", "")
	e.applyObjects(fmt.Sprintf(udpGateway, "") + "---\n" + meshRoute)
	served := func() string {
		if got := e.udpFlows("5300", 20, 100*time.Millisecond); got["blue"] == 0 || got["green"] == 0 {
			return fmt.Sprint("UDP responses: ", got)
		}
		if got, err := fetch(e.bed.Internals().PodNS("east", "client"), front+":80"); err != nil || !strings.HasPrefix(got.ServedBy, "west/") {
			return fmt.Sprintf("the mesh route: %+v, %v", got, err)
		}
		return ""
	}
	check := func(when string) {
		t.Helper()
		split := e.udpFlows("5300", 400, mayTake)
		broken := e.udpFlows("5301", 60, 100*time.Millisecond)
		t.Logf("%s: 75 to 25 gave %v, and half to a missing backend %v", when, split, broken)
		e.wantShare("blue "+when, split["blue"], 400, 75, 10)
		e.wantShare("green "+when, split["green"], 400, 25, 10)
		e.wantShare("the missing backend "+when, broken[""], 60, 50, 30)
		for range 10 {
			if got, err := fetch(e.bed.Internals().PodNS("east", "client"), front+":80"); err != nil || !strings.HasPrefix(got.ServedBy, "west/") {
				t.Fatalf("the mesh route %s: %+v, %v", when, got, err)
			}
		}
	}
	e.eventually("the routes are served", served)
	check("at first")
	if pid := e.gatewayPID(); pid != 0 {
		t.Errorf("gateway proxy %d runs without a TCP port", pid)
	}

	e.eventually("the rows are saved", func() string {
		out, _ := run(t, e.bed, "east/node1", "cat", e.bed.Internals().Path("east", "node1", "state", "gateway-rows.json"))
		if strings.Count(out, `"rules"`) != 3 {
			return out
		}
		return ""
	})
	agent := testbed.Victim{Kind: "agent", Cluster: "east", Node: "node1"}
	etcd := testbed.Victim{Kind: "kvstore", Cluster: "east"}
	e.must(e.bed.Kill(t.Context(), etcd))
	e.must(e.bed.Kill(t.Context(), agent))
	e.must(e.bed.Start(t.Context(), agent))
	check("after a restart without etcd")
	e.must(e.bed.Start(t.Context(), etcd))
	e.waitPrinted("east/node1", "gateway:udp", "service", "list")
	e.waitPrinted("east/node1", "default/blue", "service", "list")
	check("after etcd returned")

	e.applyObjects(fmt.Sprintf(udpGateway, "causeway.io/source-ranges: 192.0.2.0/24"))
	e.eventually("other sources are dropped", func() string {
		if got := e.udpFlows("5300", 5, 100*time.Millisecond); got[""] != 5 {
			return fmt.Sprint("UDP responses: ", got)
		}
		return ""
	})
}
