package testbed

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"net/netip"
	"strconv"
	"strings"
	"time"

	"causeway/internal/wait"
	"causeway/testbed/internal/host"
)

const (
	// demoCalls is the number of calls on each gRPC connection. Among four servers, it
	// leaves no chance that balanced calls miss a cluster.
	demoCalls = 200
	// demoCallTimeout is long, so that a busy machine does not look like a failure.
	demoCallTimeout = 10 * time.Second
	// demoTimeout limits the wait for the L7 proxy and for a failover.
	demoTimeout = time.Minute
)

// Values of DemoGRPC.Balancing.
const (
	balancingL4 = "l4"
	balancingL7 = "l7"
)

// DemoGRPC summarizes the calls on one gRPC connection from east's client.
type DemoGRPC struct {
	// Balancing is "l4", or "l7" once the Service has the lb-l7 annotation.
	Balancing string `json:"balancing"`
	Calls     int    `json:"calls"`
	Failed    int    `json:"failed"`
	// By counts responses by the server's cluster, and Servers by CLUSTER/POD.
	By      map[string]int `json:"by"`
	Servers map[string]int `json:"servers"`
}

// balancePerConnection shows the problem: the datapath chooses one backend for all calls.
func (d *demo) balancePerConnection(ctx context.Context) (string, error) {
	calls, err := d.callGRPC(ctx, demoCalls)
	if err != nil {
		return "", err
	}
	return d.recordGRPC(balancingL4, calls)
}

// balancePerCall turns on lb-l7, and repeats the calls.
func (d *demo) balancePerCall(ctx context.Context) (string, error) {
	_, err := d.declare(ctx, "shop", shopL7)
	if err != nil {
		return "", err
	}

	// The agent starts its proxy on demand, and balances connections until that listens.
	deadline := time.Now().Add(demoTimeout)
	for {
		calls, err := d.callGRPC(ctx, demoCalls)
		if err != nil {
			return "", err
		}
		if calls.Failed > 0 || len(calls.By) == len(demoClusters) || time.Now().After(deadline) {
			return d.recordGRPC(balancingL7, calls)
		}
		if !wait.Sleep(ctx, host.PollInterval) {
			return "", ctx.Err()
		}
	}
}

// recordGRPC adds a connection's calls to the result, and checks them.
func (d *demo) recordGRPC(balancing string, calls *LoadResult) (string, error) {
	d.result.GRPC = append(d.result.GRPC, DemoGRPC{
		Balancing: balancing, Calls: calls.Requests, Failed: calls.Failed, By: calls.By, Servers: calls.Servers,
	})
	return "served by " + responseCounts(calls.Servers), checkSpread(balancing, calls)
}

// checkSpread checks that calls reached one server at L4, and both clusters at L7.
func checkSpread(balancing string, calls *LoadResult) error {
	switch {
	case calls.Failed > 0:
		return fmt.Errorf("%d of %d calls failed: %s", calls.Failed, calls.Requests, responseCounts(calls.Errors))
	case balancing == balancingL4 && len(calls.Servers) != 1:
		return fmt.Errorf("the connection did not stay on one server: %s", responseCounts(calls.Servers))
	case balancing == balancingL7 && len(calls.By) != len(demoClusters):
		return fmt.Errorf("the calls did not reach both clusters: %s", responseCounts(calls.Servers))
	}
	return nil
}

// eastClient is the pod that makes the gRPC calls.
var eastClient = Target{Cluster: "east", Pod: "client"}

// grpcCommand returns the command with which eastClient calls shop on one connection.
func (d *demo) grpcCommand(flags ...string) []string {
	return loadCommand(d.shop, append([]string{"--protocol", ProtocolGRPC}, flags...)...)
}

// loadCommand returns the command with which eastClient sends requests to a service.
func loadCommand(service map[string]netip.Addr, flags ...string) []string {
	url := "http://" + netip.AddrPortFrom(service[eastClient.Cluster], shopPort).String() + "/"
	command := []string{
		"clustermesh", "testbed", "load", "--url", url,
		"--timeout", demoCallTimeout.String(), "-o", "json",
	}
	return append(command, flags...)
}

// callGRPC makes calls on a new connection.
func (d *demo) callGRPC(ctx context.Context, calls int) (*LoadResult, error) {
	var out, stderr bytes.Buffer
	command := d.grpcCommand("--requests", strconv.Itoa(calls))
	code, err := d.bed.Exec(ctx, eastClient, command, Stdio{Out: &out, Err: &stderr})
	if err != nil {
		return nil, err
	}
	if ctx.Err() != nil {
		return nil, ctx.Err()
	}

	result := new(LoadResult)
	err = json.Unmarshal(out.Bytes(), result)
	if err != nil {
		return nil, fmt.Errorf("the gRPC client exited with status %d: %s", code, strings.TrimSpace(stderr.String()))
	}
	return result, nil
}
