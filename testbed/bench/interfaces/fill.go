package main

import (
	"context"
	"fmt"
	"strconv"
	"strings"

	"causeway/testbed/bench/internal/clibed"
)

// size is the amount of each kind of object.
type size struct {
	// The peer has these Services with five backends each, and one with so many backends.
	imported, backends int
	// The measured cluster declares these.
	services, policies, routes int
	// connections is the number of flows.
	connections int
}

var sizes = [2]size{
	{imported: 1000, backends: 1000, services: 200, policies: 200, routes: 200, connections: 1000},
	{imported: 10_000, backends: 10_000, services: 2000, policies: 2000, routes: 2000, connections: 10_000},
}

const (
	objectsPerFile = 500
	policyFormat   = `{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: policy-%d},
  spec: {podSelector: {matchLabels: {app: app-%[1]d}}, ingress: [{from: [{podSelector: {matchLabels: {role: r%[1]d}}}], ports: [{port: 80}]}]}}`
	serverPolicy = `{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: backend},
  spec: {podSelector: {matchLabels: {app: backend}}, ingress: [{from: [{podSelector: {}}]}]}}`
	gateway = `{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: edge},
  spec: {gatewayClassName: causeway, listeners: [{name: http, protocol: HTTP, port: 8000}]}}`
	routeFormat = `{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: route-%d},
  spec: {parentRefs: [{name: edge}], hostnames: [host-%[1]d.example.com], rules: [{backendRefs: [{name: own-%[1]d, port: 80}]}]}}`
)

// fill adds the measured cluster's own objects and flows, and finds the names that commands need.
func (m *measurement) fill(ctx context.Context) error {
	if _, err := m.RunPod(ctx, m.node, "backend", "backend", "clustermesh", "testbed", "serve", "--name", "backend"); err != nil {
		return err
	}
	if _, err := m.RunPod(ctx, m.node, "client", "client", "sleep", "infinity"); err != nil {
		return err
	}

	for _, step := range []func() error{
		func() error {
			return applyMany(ctx, m.Bed, m.node, "service", serviceFormat, m.services, servicesPerFile)
		},
		func() error { return applyMany(ctx, m.Bed, m.node, "policy", policyFormat, m.policies, objectsPerFile) },
		func() error { return m.Apply(ctx, m.node, "policy", serverPolicy) },
		func() error { return m.Apply(ctx, m.node, "gateway", gateway) },
		func() error { return applyMany(ctx, m.Bed, m.node, "gateway", routeFormat, m.routes, objectsPerFile) },
		func() error { return m.makeFlows(ctx) },
		func() error { return m.findLargest(ctx) },
	} {
		if err := step(); err != nil {
			return err
		}
	}
	return nil
}

func (m *measurement) makeFlows(ctx context.Context) error {
	ip, err := m.ServiceIP(ctx, m.node, "own-7")
	if err != nil {
		return err
	}

	cluster, _, _ := strings.Cut(m.node, "/")
	_, err = clibed.Output(m.Testbed(ctx, "exec", cluster+"/pod:client", "--", "clustermesh", "testbed", "load",
		"--url", "http://"+ip+"/", "--rate=2000", "--duration=1m", "--requests", strconv.Itoa(m.connections)))
	return err
}

func (m *measurement) findLargest(ctx context.Context) error {
	services, err := m.agent.Services(ctx)
	for _, s := range services {
		if len(s.Backends) == m.backends {
			m.largest = s.Name.String()
			return nil
		}
	}
	return fmt.Errorf("no Service has %d backends: %w", m.backends, err)
}
