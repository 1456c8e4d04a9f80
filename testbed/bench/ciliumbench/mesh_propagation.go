//go:build linux

package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"time"
)

// measurePropagation times endpoint changes, from the start of a write to west's
// API server until a client in east has a response from the new backend.
func measurePropagation(ctx context.Context, o options, beds [sides]*bed) ([]figure, error) {
	var movers [sides]*mover
	err := concurrently(beds, func(b *bed) (err error) {
		movers[b.side], err = newMover(ctx, b)
		return err
	})
	if err != nil {
		return nil, err
	}
	var writes, totals [sides][]time.Duration
	for n := range o.changes + 1 {
		for _, s := range order(n) {
			// The pauses keep each side under Cilium's limit of 20 etcd requests per
			// second, and out of step with any timer.
			if err := pause(ctx, 30*time.Millisecond+rand.N(30*time.Millisecond)); err != nil {
				return nil, err
			}
			write, total, err := movers[s].move(ctx, n%2)
			if err != nil {
				return nil, fmt.Errorf("%v: %w", beds[s], err)
			}
			if n > 0 { // The first write may change nothing.
				writes[s], totals[s] = append(writes[s], write), append(totals[s], total)
			}
		}
	}
	row := func(name string, of [sides][]time.Duration, p int) figure {
		return newFigure(fmt.Sprintf("%s p%d, ms", name, p), func(s side) float64 { return 1000 * percentile(of[s], p).Seconds() })
	}
	return []figure{row("propagation", totals, 50), row("propagation", totals, 99), row("API write alone", writes, 50), row("API write alone", writes, 99)}, nil
}

// percentile uses the nearest rank.
func percentile(of []time.Duration, p int) time.Duration {
	return slices.Sorted(slices.Values(of))[(len(of)*p+99)/100-1]
}

// A mover switches the Service moving between west's two web pods. It does not use
// kubectl, which takes longer to start than a change takes to arrive.
type mover struct {
	client   serviceClient
	api      *http.Client
	url      string
	backends [2]struct{ node, ip string }
}

func newMover(ctx context.Context, b *bed) (*mover, error) {
	api, server, err := b.apiClient(ctx, meshScope(west))
	if err != nil {
		return nil, err
	}
	m := &mover{api: api, url: server + "/apis/discovery.k8s.io/v1/namespaces/" + meshScenario.namespace() + "/endpointslices/moving"}
	for i, node := range []string{"node1", "node2"} {
		m.backends[i].node = node
		podIP := fmt.Sprintf(`{.items[?(@.metadata.labels.node==%q)].status.podIP}`, node)
		if m.backends[i].ip, err = b.get(ctx, meshScope(west), "pods", podIP); err != nil {
			return nil, err
		}
	}
	m.client, err = b.serviceClient(ctx, "moving")
	return m, err
}

// apiClient returns a client for a cluster's API server, and the server's URL.
func (b *bed) apiClient(ctx context.Context, in scope) (*http.Client, string, error) {
	out, err := output(b.kubectl(ctx, in, "config", "view", "--minify", "--flatten", "-o", "json"))
	if err != nil {
		return nil, "", err
	}
	var config struct {
		Clusters [1]struct {
			Cluster struct {
				Server string
				CA     []byte `json:"certificate-authority-data"`
			}
		}
		Users [1]struct {
			User struct {
				Cert []byte `json:"client-certificate-data"`
				Key  []byte `json:"client-key-data"`
			}
		}
	}
	if err := json.Unmarshal([]byte(out), &config); err != nil {
		return nil, "", err
	}
	cluster := config.Clusters[0].Cluster
	user := config.Users[0].User
	pair, err := tls.X509KeyPair(user.Cert, user.Key)
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(cluster.CA)
	transport := &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots, Certificates: []tls.Certificate{pair}}}
	return &http.Client{Transport: transport, Timeout: time.Minute}, cluster.Server, err
}

func (m *mover) move(ctx context.Context, backend int) (write, total time.Duration, err error) {
	to := m.backends[backend]
	patch := fmt.Sprintf(`{"endpoints": [{"addresses": [%q], "nodeName": %q, "conditions": {"ready": true, "serving": true}}]}`, to.ip, to.node)
	req, err := http.NewRequestWithContext(ctx, http.MethodPatch, m.url, strings.NewReader(patch))
	if err != nil {
		return 0, 0, err
	}
	req.Header.Set("Content-Type", "application/merge-patch+json")
	began := time.Now()
	resp, err := m.api.Do(req)
	if err != nil {
		return 0, 0, err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err != nil {
		return 0, 0, err
	}
	if resp.StatusCode != http.StatusOK {
		return 0, 0, fmt.Errorf("patching the EndpointSlice: %s: %s", resp.Status, body)
	}
	write = time.Since(began)
	err = m.client.await(west + "/" + to.node)
	return write, time.Since(began), err
}
