package agent

import (
	"context"

	"causeway/agent/internal/sections"
)

// effectiveConfigPart shows the configuration in support bundles, with the settings
// that the agent has resolved. Other parts must take those from the same sources,
// because Config has only what was asked for.
type effectiveConfigPart struct {
	noClose
	cfg       Config
	cilium    *ciliumPart
	clusterID *clusterIDPart
	underlay  *underlayPart
	wireGuard *wireGuardPart
	datapath  *datapathPart
}

func (p *effectiveConfigPart) Start(_ context.Context, r *runner) error {
	effective := p.cfg
	effective.Cluster.ConfiguredID = p.clusterID.id
	effective.Node.OtherAddress = p.underlay.otherAddress
	effective.Cgroup = p.datapath.cgroup
	effective.Encryption.Ports = p.cilium.wireGuardPorts
	effective.Encryption.DeviceName = p.wireGuard.deviceName

	r.api.AddToBundle(func(_ context.Context, b *sections.Bundle) { b.AddJSON("config", effective, nil) })
	return nil
}
