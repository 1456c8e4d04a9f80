package testbed

import (
	"strings"
	"testing"
)

func TestCiliumMeshRejectsWhatItCannotConnect(t *testing.T) {
	for want, change := range map[string]func(*Options){
		"Cilium in cluster west": func(o *Options) { o.NetworkOf = map[string]Network{"west": NetworkChained} },
		"two clusters":           func(o *Options) { o.Clusters = o.Clusters[:1] },
		"--same-ranges":          func(o *Options) { o.SameRanges = true },
		"--nat":                  func(o *Options) { o.NATOf = map[string]NAT{"west": NATDialOut} },
	} {
		o := Options{Clusters: []string{"east", "west"}, Network: NetworkCilium, CiliumMesh: true}
		change(&o)
		if err := o.validateCiliumMesh(); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want an error about %s", err, want)
		}
	}
}
