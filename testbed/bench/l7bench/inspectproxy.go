package main

import (
	"context"
	"encoding/json"
	"errors"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"time"

	"causeway/lb/l7"
	"causeway/lb/l7/exchange"
	"causeway/lb/l7/gate"
	"causeway/lb/l7/state"
	"causeway/policy"
	"causeway/policy/inspection"
)

// Only the datapath redirects connections to the policy proxy, so "clustermesh
// proxy" cannot inspect on loopback. This file runs the same proxy with a
// stand-in for the BPF maps, which it reads ten times per second and connection.

var inspectingAddress = netip.AddrPortFrom(netip.MustParseAddr("127.0.0.83"), policy.DetourPort)

const inspectingSet policy.ID = 100

func writeInspectionState(dir, chain, key string) error {
	request := policy.HTTP{Method: new(policy.Expression), Path: new(policy.Expression)}
	rule := &policy.Inspection{
		ServerNames: []policy.Pattern{policy.Pattern(hostOf(0))}, HTTP: []policy.HTTP{request}, Encrypt: true,
		Terminate: policy.SecretUse{Purpose: policy.ForTerminating, Name: "pair"}, Originate: policy.SecretUse{Purpose: policy.ForOriginating, Name: "pair"},
	}
	if err := errors.Join(request.Method.UnmarshalText([]byte("GET")), request.Path.UnmarshalText([]byte("/small"))); err != nil {
		return err
	}
	set := policy.Compile([]*policy.Policy{{Tier: policy.Network, Specs: []policy.Spec{{
		Isolates: [2]bool{policy.Egress: true}, Rules: []policy.Rule{{Peers: []policy.Peer{{Any: true}}, L7: &policy.L7{Inspection: rule}}},
	}}}}, &policy.End{Kind: policy.Pod}, nil)
	set.ID = inspectingSet
	line, err := json.Marshal([]state.Update{
		{Reset: true}, {Self: &state.Self{Sources: []netip.Addr{inspectingAddress.Addr()}, Maps: "none"}}, {Set: set},
		{Keys: &inspection.Keys{Secrets: []inspection.Secret{{Use: rule.Terminate, Chain: chain, Key: key}, {Use: rule.Originate, CA: chain}}}},
	})
	return errors.Join(err, os.WriteFile(filepath.Join(dir, oursFile), line, 0o600))
}

func runInspectingProxy(dir string) error {
	l, err := net.Listen("tcp", inspectingAddress.String())
	if err != nil {
		return err
	}
	return l7.Run(context.Background(), l7.Config{
		Listeners: []net.Listener{l}, File: filepath.Join(dir, oursFile), Limits: exchange.DefaultLimits(),
		OpenMaps: func(string) (gate.Kernel, error) { return onePod{}, nil },
		DialOnward: func(ctx context.Context, network string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, network, tlsOrigin)
		},
	})
}

// onePod presents every connection as egress of a pod with the inspecting set.
type onePod struct{}

func (onePod) Detour(from netip.AddrPort, _ netip.Addr, protocol policy.Protocol) (policy.Flow, error) {
	return policy.Flow{Pod: from.Addr(), Protocol: protocol}, nil
}

func (onePod) Standing(*policy.Flow) (policy.Standing, error) {
	return policy.Standing{Set: inspectingSet}, nil
}

func (onePod) Admit(_, _ netip.Addr, _ []policy.ID, _ time.Duration) error { return nil }
func (onePod) Deny(policy.Flow, policy.Denial) error                       { return nil }
