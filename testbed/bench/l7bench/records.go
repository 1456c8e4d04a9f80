package main

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"

	"causeway/lb/routing/proxyrecord"
)

// withFlows names our proxy with flow records on, as an agent runs it by default.
const withFlows = "ours+flows"

// drainRecords reads a proxy's flow records until it ends, as its agent would. A
// proxy whose records nobody reads stops making them.
func drainRecords(ctx context.Context, socket string) error {
	client := http.Client{Transport: &http.Transport{
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "unix", socket)
		},
	}}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://proxy"+proxyrecord.Path, nil)
	if err != nil {
		return err
	}
	resp, err := client.Do(req)
	if err != nil {
		return fmt.Errorf("reading the flow records of %s: %w", withFlows, err)
	}
	if resp.StatusCode != http.StatusOK {
		resp.Body.Close()
		return fmt.Errorf("reading the flow records of %s: %s", withFlows, resp.Status)
	}
	go func() {
		defer resp.Body.Close()
		_, _ = io.Copy(io.Discard, resp.Body) // It fails when the proxy is killed.
	}()
	return nil
}
