package peering

import (
	"context"
	"crypto/tls"
	"io"
	"net"
	"testing"
	"time"

	"causeway/clustermesh/internal/nodelink"
	"causeway/clustermesh/peering/internal/peerclient"
	"causeway/identity"
)

func TestEtcdProxyServesOnlyThisClustersNodes(t *testing.T) {
	t.Parallel()
	east := newHolderCluster(t, "east", 1)
	west := newCluster(t, "west", 2)
	west.mustConnect(east.cluster)
	east.agentConfig.ServeEtcdProxy = func(ctx context.Context, l net.Listener) error {
		defer context.AfterFunc(ctx, func() { l.Close() })()
		for {
			conn, err := l.Accept()
			if err != nil {
				return nil
			}
			_, _ = io.WriteString(conn, "served")
			conn.Close()
		}
	}
	at := east.addNode("node2", "127.0.0.1:0").Address.String()
	served := func(conn net.Conn, err error) bool {
		if err != nil {
			return false
		}
		defer conn.Close()
		must(t, conn.SetDeadline(time.Now().Add(time.Minute)))
		text := make([]byte, len("served"))
		_, err = io.ReadFull(conn, text)
		return err == nil && string(text) == "served"
	}
	ctx := t.Context()
	if !served(east.agent.DialEtcdProxy(ctx, "node2", at)) {
		t.Error("a node of the cluster is not served")
	}
	_, err := east.agent.DialEtcdProxy(ctx, "node3", at)
	wantError(t, err, `is node "node2", not node3`)

	asPeer := mustGet[nodelink.Pin](t)(peerclient.PinOf(west.peer("east")))
	asPeer.VerifyNode = east.agent.auth.NodeVerifier("east")
	config := asPeer.TLS(at, time.Now)
	config.ServerName = nodelink.ProxyServerName("east")
	if served(mustGet[net.Conn](t)((&tls.Dialer{Config: config}).DialContext(ctx, "tcp", at)), nil) {
		t.Error("a peer may read other peers' entries")
	}

	must(t, east.agentConfig.Store.Delete(ctx, identity.NodeKey("east", "node1")))
	if served(east.agent.DialEtcdProxy(ctx, "node2", at)) {
		t.Error("a revoked node is served")
	}
}
