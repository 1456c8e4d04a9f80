package cni

import (
	"strings"
	"testing"

	"causeway/internal/validate"
)

func FuzzContainerArgs(f *testing.F) {
	f.Add("IgnoreUnknown=1;K8S_POD_NAME=My_web.1;" + argLabels + "=app:web,tier=a")
	f.Fuzz(func(t *testing.T, text string) {
		args, _ := containerArgs(text)
		if name := dnsLabel(args["K8S_POD_NAME"]); name != "" && validate.Name("name", name) != nil {
			t.Errorf("the agent would reject the name %q", name)
		}
		labels, _ := ParseLabels(args[argLabels])
		for key, value := range labels {
			if !strings.Contains(text, key+"="+value) && !strings.Contains(text, key+":"+value) {
				t.Errorf("%q has no label %q with the value %q", text, key, value)
			}
		}
	})
}
