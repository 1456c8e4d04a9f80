package install

import (
	"errors"
	"fmt"
	"net/netip"
)

// Masquerade configures SNAT of pod traffic to the node's IP in CNI mode. It
// corresponds to "masquerade" in the agent configuration. The fields are in
// alphabetical order, in which the Helm chart writes them.
type Masquerade struct {
	// BPF masquerades TCP in the datapath, which bypasses the nodes' firewalls.
	BPF bool `json:"bpf,omitempty"`
	// Enabled defaults to true if nil.
	Enabled *bool `json:"enabled,omitempty"`
	// Exclude lists destination CIDRs that have routes to pods and need no SNAT.
	Exclude []netip.Prefix `json:"exclude,omitempty"`
}

func (o *Options) checkMasquerade() error {
	m := o.Masquerade
	if o.Mode == ModeChained && (m.Enabled != nil || len(m.Exclude) > 0 || m.BPF) {
		return fmt.Errorf("--masquerade, --masquerade-bpf and --masquerade-exclude have no effect with --mode %s, "+
			"because the primary CNI plugin masquerades pod traffic: configure it there", ModeChained)
	}
	if m.Enabled != nil && !*m.Enabled && len(m.Exclude) > 0 {
		return errors.New("--masquerade-exclude has no effect with --masquerade=false: omit one of them")
	}
	if m.Enabled != nil && !*m.Enabled && m.BPF {
		return errors.New("--masquerade-bpf has no effect with --masquerade=false: omit one of them")
	}
	for _, p := range m.Exclude {
		if p != p.Masked() {
			return fmt.Errorf("--masquerade-exclude %s has host bits: write %s", p, p.Masked())
		}
	}
	return nil
}
