package options

import (
	"errors"
	"fmt"
)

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
