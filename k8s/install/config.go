package install

import (
	"strconv"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"causeway/agent/api"
)

// annotationConfig is on agents' pods, with a hash of their configuration: an
// agent reads that only when it starts, so pods have to be replaced when it
// changes.
const annotationConfig = "causeway.io/config"

// agentConfig has what is the same on all nodes: what is a node's own the agent
// learns from its Node.
func (v values) agentConfig() *corev1.ConfigMap {
	return &corev1.ConfigMap{ObjectMeta: v.meta(AgentName, agentComponent), Data: map[string]string{"agent.yaml": v.config + "\n"}}
}

// agentYAML is the agents' configuration, without the last line's end. What is
// text is in quotes: for YAML, off and no are the same as false.
func (v values) agentYAML() string {
	return strings.Join([]string{
		"cluster:",
		"  name: " + strconv.Quote(v.clusterName),
		"  id: " + v.clusterID,
		"  podCIDRs: " + v.podCIDRs,
		"  serviceCIDRs: " + v.serviceCIDRs,
		"  chained: " + v.chained + v.node,
		"kubernetes:",
		"  inCluster: true",
		"kvstore:",
		"  endpoints: " + v.storeEndpoints,
		"  caFile: " + pkiDir + "/ca.crt",
		"  certFile: " + pkiDir + "/agent.crt",
		"  keyFile: " + pkiDir + "/agent.key",
		"encryption:",
		"  mode: " + strconv.Quote(v.encryption),
		"  cgroup: " + outlivingCgrp + "/wireguard",
		"masquerade: " + v.masquerade,
		"peering: { " + v.peering + " }",
		"metrics:",
		"  listen: " + strconv.Quote(v.metricsListen),
		"proxy:",
		"  cgroup: " + outlivingCgrp + "/proxy" + v.tracing + v.flows,
		"logLevel: " + strconv.Quote(v.logLevel),
		"socket: " + api.DefaultSocket,
		"stateDir: " + stateDir + v.features,
	}, "\n")
}

// AgentConfig returns the configuration shared by all agents of an installation.
func (o *Options) AgentConfig() string { return o.values().config }

// nodeText is the "node" section, which starts a line. It is empty by default.
func (o *Options) nodeText() string {
	if o.VXLANPort == 0 {
		return ""
	}
	return "\nnode:\n  vxlanPort: " + strconv.Itoa(int(o.VXLANPort))
}

// peeringText is what is within the braces of "peering". It names aliases only if
// there are some: agents of earlier releases refuse the field.
func (o *Options) peeringText() string {
	if len(o.Aliases) == 0 {
		return ""
	}
	return "aliases: " + list(texts(o.Aliases))
}
