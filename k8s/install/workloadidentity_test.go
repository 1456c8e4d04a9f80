package install

import (
	"strings"
	"testing"

	"sigs.k8s.io/yaml"
)

func TestWorkloadIdentityOptionsAreValidated(t *testing.T) {
	for want, change := range map[string]func(*Options){
		"require --workload-identity": func(o *Options) { o.WorkloadIdentity = WorkloadIdentity{TTL: "1h"} },
		`--svid-ttl: "5s"`:            func(o *Options) { o.WorkloadIdentity.TTL = "5s" },
		"uses that Secret itself":     func(o *Options) { o.WorkloadIdentity.CASecret = AuthorityName },
		`--workload-ca-secret "a/b"`:  func(o *Options) { o.WorkloadIdentity.CASecret = "a/b" },
		"with --mode chained": func(o *Options) {
			o.Mode = ModeChained
			o.Encryption = "off"
			o.WorkloadIdentity.CSIDriver = "none"
		},
		`--csi-driver "a/b"`:      func(o *Options) { o.WorkloadIdentity.CSIDriver = "a/b" },
		`--kubelet-dir "/a/../b"`: func(o *Options) { o.WorkloadIdentity.KubeletDir = "/a/../b" },
	} {
		o := testOptions()
		o.WorkloadIdentity.Enabled = true
		change(&o)
		if err := o.Check(); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %s", err, want)
		}
	}
}

func TestUnusedWorkloadIdentityLeavesNoTrace(t *testing.T) {
	objects, err := Objects(testOptions())
	if err != nil {
		t.Fatal(err)
	}
	text, err := yaml.Marshal(objects)
	for _, word := range []string{"workloadIdentity", "nodeAPI", "causeway-node-api", "node-api-token", WorkloadCAName} {
		if err != nil || strings.Contains(string(text), word) {
			t.Errorf("the objects mention %s (%v)", word, err)
		}
	}
}
