package e2e

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/internal/wait"
	"causeway/testbed/internal/conngen"
)

// generator returns a pod's generator of connections to another on agedNode, in
// packets to the cluster IPs of a new Service.
func (b agedBed) generator(client, server *party, mix []conngen.Kind) *conngen.Generator {
	b.Helper()
	const port = 9000
	s, err := conngen.Listen(server.netns, port)
	b.must(err)
	b.Cleanup(s.Close)
	ips := b.applyEverywhere(conngen.Service("default", server.name, server.name, port))
	g := &conngen.Generator{NetNS: client.netns, To: withPort(port, ips...), Server: s, Mix: mix}
	testenv.Succeeds(b.T, "connections to "+server.name, g.Check)
	return g
}

// startBystander has a pod make a few connections and DNS queries at a time,
// until stop is called. All of them must work, whatever its neighbors do.
func (b agedBed) startBystander() (stop func()) {
	b.Helper()
	client := b.quietPod("east", "node1", "bystander")
	server := b.quietPod("east", "node1", "bystander-server")
	b.apply("east", ciliumAbout(client.name, `ingress: [{}], egress: [
  {toEndpoints: [{}], toPorts: [{ports: [{port: "1024", endPort: 65535}]}]},
  {toEndpoints: [{}], toPorts: [{ports: [{port: "53"}], rules: {dns: [{matchPattern: "*"}]}}]}]`))
	resolver, err := conngen.ListenDNS(server.netns)
	b.must(err)
	b.Cleanup(resolver.Close)
	queries := &conngen.Generator{NetNS: client.netns, To: withPort(53, server.v4), Server: resolver, Mix: conngen.DNS}
	testenv.Succeeds(b.T, "the bystander's queries", queries.Check)

	ctx, cancel := context.WithCancel(b.Context())
	var running sync.WaitGroup
	for _, g := range []*conngen.Generator{queries, b.generator(client, server, conngen.Exchanges)} {
		g.Timeout = mayTake
		running.Go(func() {
			for wait.Sleep(ctx, 50*time.Millisecond) {
				if err := generate(ctx, g, 2, 2); err != nil && !errors.Is(err, context.Canceled) {
					b.Errorf("the bystander: %v", err)
				}
			}
		})
	}
	b.Cleanup(running.Wait)
	return func() {
		cancel()
		running.Wait()
	}
}

// generate makes n connections, and returns an error if any fails.
func generate(ctx context.Context, g *conngen.Generator, n, parallel int) (failure error) {
	failed := 0
	err := g.Run(ctx, n, parallel, func(_ string, more int, cause error) {
		if cause != nil {
			failed += more
			failure = fmt.Errorf("%d of %d connections failed: %w", failed, n, cause)
		}
	})
	return cmp.Or(failure, err)
}
