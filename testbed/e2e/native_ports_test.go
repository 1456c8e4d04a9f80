package e2e

import (
	"context"
	"fmt"
	"net/netip"
	"testing"
	"time"

	"causeway/agent"
	"causeway/identity"
	"causeway/internal/dev/testenv"
	"causeway/lb"
	"causeway/observe/api"
)

const (
	nodePortService = `{apiVersion: v1, kind: Service, metadata: {name: shop},
  spec: {selector: {app: shop}, ports: [{port: 30080, targetPort: 8080}]}}`
	nodePortPolicy = `{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: shop},
  spec: {podSelector: {matchLabels: {app: shop}}, ingress: [{from: [{ipBlock: {cidr: %s/32}}]}]}}`
)

// exposeShop returns the path from a machine beside the nodes to the backend on node2,
// through node1's node port.
func (p *nativePair) exposeShop() markedPath {
	cluster := p.clusterState("east")
	client := p.bed.Client("east", "node1")
	defer client.Close()
	_, err := client.ApplyServices(p.Context(), []byte(nodePortService))
	p.inject(err)
	p.inject(p.bed.Internals().ExposeService(p.Context(), &cluster, lb.Name{Namespace: "default", Name: "shop"}))
	return markedPath{p.bed.Internals().KVStoreNS("east"), netip.AddrPortFrom(cluster.Nodes[0].Address, 30080)}
}

// allowClient lets only one address connect to the backend.
func (p *nativePair) allowClient(a netip.Addr) {
	client := p.bed.Client("east", "node1")
	defer client.Close()
	_, err := client.ApplyPolicies(p.Context(), api.PolicyFile{Manifests: fmt.Appendf(nil, nodePortPolicy, a)})
	p.inject(err)
}

// awaitTCPEncapsulation waits until a connection's data is in VXLAN, or not at all.
func (p *nativePair) awaitTCPEncapsulation(tunneled bool, path markedPath) {
	p.Helper()
	p.eventually(fmt.Sprintf("the node port is tunneled: %t", tunneled), func() string {
		marker := newMarker()
		end := p.wiretap(marker)
		err := p.echoSizes(path, marker)
		if seen := end(); err != nil || (seen.markedVXLAN > 0) != tunneled {
			return fmt.Sprintf("error %v, %d marked packets in VXLAN, %v", err, seen.markedVXLAN, seen)
		}
		return ""
	})
}

func TestNativeNodePort(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	t.Parallel()
	p := newNativePair(t)
	path := p.exposeShop()
	client := p.clusterState("east").KVStore.Address
	p.awaitTCPEncapsulation(false, path)

	// A policy sees the client's address, although only the first packet has it.
	p.allowClient(client.Next())
	p.eventually("the client is denied", func() string {
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
		defer cancel()
		conn, err := p.bed.Internals().DialIn(ctx, path.from, "tcp", path.to.String())
		if err == nil {
			conn.Close()
			return "it connects"
		}
		return ""
	})
	p.allowClient(client)
	p.awaitTCPEncapsulation(false, path)

	open, err := p.dialPath(path, "tcp")
	p.inject(err)
	defer open.Close()
	for _, node := range []string{"node1", "node2"} {
		p.configure(identity.NodeName{Cluster: "east", Node: node}, func(*agent.Config) {})
		p.awaitTCPEncapsulation(false, path)
		p.inject(echoMarked(open, "restarted", 10_000))
	}

	p.dropPodIPs()
	p.inject(echoMarked(open, "fallback", 10_000))
	p.awaitTCPEncapsulation(true, path)
}
