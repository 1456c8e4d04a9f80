package agent

import (
	"context"

	"causeway/agent/internal/sections"
	"causeway/identity"
)

// effectiveConfigPart shows the configuration in support bundles, with the settings
// that the agent has resolved. Other parts must take those from the same sources,
// because Config has only what was asked for.
type effectiveConfigPart struct {
	noClose
	cfg           Config
	cilium        ciliumSetup
	clusterID     identity.ClusterID
	underlay      underlayLink
	wireGuardName string
	cgroup        string
}

func (p *effectiveConfigPart) Start(_ context.Context, r *runner) error {
	effective := p.cfg
	effective.Cluster.ConfiguredID = p.clusterID
	effective.Node.OtherAddress = p.underlay.otherAddress
	effective.Cgroup = p.cgroup
	effective.Encryption.Ports = p.cilium.wireGuardPorts
	effective.Encryption.DeviceName = p.wireGuardName

	r.api.AddToBundle(func(_ context.Context, b *sections.Bundle) { b.AddJSON("config", effective, nil) })
	return nil
}
