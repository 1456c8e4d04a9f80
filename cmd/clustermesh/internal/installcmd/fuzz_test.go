package installcmd

import (
	"strings"
	"testing"
)

// FuzzSet repeats an argument of --set in an upgrade, which must change nothing.
func FuzzSet(f *testing.F) {
	for _, set := range []string{
		"clusterName=east,clusterID=7", "podCIDRs={10.1.0.0/16,fd00::/48}", "imagePullSecrets[0].name=registry",
		"apiServer.host=192.0.2.1,apiServer.port=443", `agent.podAnnotations.example\.com/n=1`, "encryption=null",
		"etcd.tolerations[0].key=db,etcd.tolerations[0].operator=Exists", "agent.resources.limits.memory=1Gi",
	} {
		f.Add(set)
	}
	f.Fuzz(func(t *testing.T, set string) {
		// Other flags could name files.
		if len(strings.Fields("x"+set+"x")) != 1 {
			return
		}

		line := "--set=" + set
		first, err := storedAfter(line)
		if err != nil {
			return
		}
		if second, err := storedAfter(line, line); err != nil || second != first {
			t.Errorf("%s stores\n%s, and when repeated\n%s, %v", line, first, second, err)
		}
	})
}
