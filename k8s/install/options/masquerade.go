package options

import (
	"fmt"

	"causeway/internal/helmvalues"
)

func (o *Options) checkMasquerade() error {
	m := o.Masquerade
	if o.Mode == ModeChained && (m.Enabled != nil || len(m.Exclude) > 0 || m.BPF) {
		return fmt.Errorf("%s, %s and %s have no effect with %s, because the primary CNI plugin masquerades pod "+
			"traffic: configure it there",
			helmvalues.Setting("masquerade", true), helmvalues.Setting("masquerade-bpf", true),
			helmvalues.Name("masquerade-exclude"), helmvalues.Setting("mode", ModeChained))
	}
	if m.Enabled != nil && !*m.Enabled && len(m.Exclude) > 0 {
		return fmt.Errorf("%s has no effect with %s: omit one of them",
			helmvalues.Name("masquerade-exclude"), helmvalues.Setting("masquerade", false))
	}
	if m.Enabled != nil && !*m.Enabled && m.BPF {
		return fmt.Errorf("%s has no effect with %s: omit one of them",
			helmvalues.Setting("masquerade-bpf", true), helmvalues.Setting("masquerade", false))
	}
	for _, p := range m.Exclude {
		if p != p.Masked() {
			return fmt.Errorf("%s has host bits: write %s", helmvalues.Setting("masquerade-exclude", p), p.Masked())
		}
	}
	return nil
}
