//go:build linux

package main

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net"
	"net/http"
	"path/filepath"
	"time"
)

// ciliumSettings are added to those of the test-bed's network.
func ciliumSettings(o options) map[string]string {
	settings := map[string]string{}
	if o.replacesKubeProxy() {
		// Conntrack uses jiffies, as Cilium's tuning guide recommends, if the kernel has
		// /proc/schedstat.
		settings["enable-bpf-clock-probe"] = "true"
	}
	if !o.tuned { // The chart's defaults.
		settings["enable-hubble"] = "true"
		settings["bpf-map-dynamic-size-ratio"] = "0.0025"
		return settings
	}
	// The tables hold all connections of a default run. No events are emitted, like
	// Causeway with flows off.
	maps.Copy(settings, map[string]string{
		"bpf-ct-global-tcp-max":             "1048576",
		"bpf-ct-global-any-max":             "65536",
		"bpf-nat-global-max":                "524288",
		"bpf-events-trace-enabled":          "false",
		"bpf-events-policy-verdict-enabled": "false",
		"bpf-events-drop-enabled":           "false",
		"trace-sock":                        "false",
	})
	if o.native {
		settings["routing-mode"] = "native"
		settings["auto-direct-node-routes"] = "true"
		settings["ipv4-native-routing-cidr"] = podCIDR
	}
	return settings
}

// ciliumFlags are for "testbed up".
func ciliumFlags(o options) []string {
	flags := []string{"--bare", "--network=cilium"}
	if o.replacesKubeProxy() {
		flags = []string{"--bare", "--network=cilium-kpr"}
	}
	for key, value := range ciliumSettings(o) {
		flags = append(flags, "--cilium-config="+key+"="+value)
	}
	return flags
}

// ciliumStatus is the part of the agent's status that selects its datapath.
type ciliumStatus struct {
	Routing struct {
		Host   string `json:"intra-host-routing-mode"`
		Nodes  string `json:"inter-host-routing-mode"`
		Tunnel string `json:"tunnel-protocol"`
	} `json:"routing"`
	Masquerading         struct{ Mode string }  `json:"masquerading"`
	KubeProxyReplacement struct{ Mode string }  `json:"kube-proxy-replacement"`
	Encryption           struct{ Mode string }  `json:"encryption"`
	Hubble               struct{ State string } `json:"hubble"`
	BigTCP               struct{ Enabled bool } `json:"ipv4-big-tcp"`
}

// check fails unless the agent uses the intended paths. It falls back to slower ones
// when a requirement is missing.
func (s ciliumStatus) check(o options) error {
	routing := s.Routing.Nodes + " " + s.Routing.Tunnel
	wantRouting := "Tunnel vxlan"
	if o.native {
		routing = s.Routing.Nodes
		wantRouting = "Native"
	}
	want := struct{ host, masquerading, replacement string }{"Legacy", "iptables", "False"}
	if o.replacesKubeProxy() {
		want.host = "BPF"
		want.masquerading = "BPF"
		want.replacement = "True"
	}

	for _, c := range []struct{ what, have, want string }{
		{"host routing", s.Routing.Host, want.host},
		{"routing", routing, wantRouting},
		{"Hubble", fmt.Sprint(s.Hubble.State == "Ok"), fmt.Sprint(!o.tuned)},
		{"masquerading", s.Masquerading.Mode, want.masquerading},
		{"kube-proxy replacement", s.KubeProxyReplacement.Mode, want.replacement},
		{"encryption", s.Encryption.Mode, "Disabled"},
		{"BIG TCP", fmt.Sprint(s.BigTCP.Enabled), "false"},
	} {
		if c.have != c.want {
			return fmt.Errorf("%s is %q, want %q", c.what, c.have, c.want)
		}
	}
	return nil
}

func (b *bed) verifyCilium(ctx context.Context, o options) error {
	for _, node := range b.nodes() {
		err := eventually(ctx, func() error { // The agent refreshes its status periodically.
			status, err := readCiliumStatus(ctx, filepath.Join(b.dir, node, "host", "cilium", "cilium.sock"))
			if err != nil {
				return err
			}
			return status.check(o)
		})
		if err != nil {
			return fmt.Errorf("checking Cilium on %s: %w", node, err)
		}
	}
	return nil
}

func readCiliumStatus(ctx context.Context, socket string) (status ciliumStatus, err error) {
	client := http.Client{Timeout: time.Minute, Transport: &http.Transport{
		DisableKeepAlives: true,
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "unix", socket)
		},
	}}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://cilium/v1/healthz", nil)
	if err != nil {
		return status, err
	}
	resp, err := client.Do(req)
	if err != nil {
		return status, err
	}
	defer resp.Body.Close()
	err = json.NewDecoder(resp.Body).Decode(&status)
	return status, err
}
