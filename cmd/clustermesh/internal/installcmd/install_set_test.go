package installcmd

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/internal/installopt"
	"causeway/k8s/install/options"
)

// storedAfter returns, as JSON, the options that command lines leave one after the other.
func storedAfter(lines ...string) (string, error) {
	o := new(options.Options)
	for _, line := range lines {
		cmd := new(cobra.Command)
		i := new(installFlags)
		i.add(&cli.Env{}, cmd)
		if err := cmd.ParseFlags(strings.Fields(line)); err != nil {
			return "", err
		}
		merges, err := parseSet(cmd.Flags(), i.set)
		if err != nil {
			return "", err
		}
		if err := i.values.apply(cmd.Flags(), o); err != nil {
			return "", err
		}
		if err := merges.merge(o); err != nil {
			return "", err
		}
	}
	text, err := json.Marshal(o)
	return string(text), err
}

// A semicolon separates an install from an upgrade.
func TestSetEqualsTheFlags(t *testing.T) {
	for set, flags := range map[string]string{
		"--set clusterName=east,clusterID=7 --set mode=chained":                     "--cluster-name east --cluster-id 7 --mode chained",
		"--set etcd.members=1,gateway.enabled=true,tracing.sampleRate=0.5":          "--etcd-members 1 --gateway --trace-sample-rate 0.5",
		"--set podCIDRs={10.1.0.0/16,fd00::/48},ports.wireguard={1,2}":              "--pod-cidr 10.1.0.0/16,fd00::/48 --wireguard-ports 1,2",
		"--set transit.service=NodePort,encryption=false":                           "--transit nodeport --encryption off",
		"--set imagePullSecrets[0].name=registry":                                   "--image-pull-secrets registry",
		"--set apiServer.host=192.0.2.1":                                            "--api-server 192.0.2.1:6443",
		"--api-server api:6443; --set apiServer.port=443":                           "--api-server api:443",
		`--set agent.podAnnotations.example\.com/n=1,clusterLabels.eu=true`:         "--agent-pod-annotations example.com/n=1 --cluster-labels eu=true",
		"--set etcd.tolerations[0].key=db,etcd.tolerations[0].operator=Exists":      "--etcd-tolerations db",
		"--set agent.updateStrategy.type=OnDelete":                                  "--agent-update-strategy OnDelete",
		"--set flows.export.include[0].verdicts={dropped}":                          `--flow-include {"verdicts":["dropped"]}`,
		"--agent-resources requests.cpu=1; --set agent.resources.limits.memory=1Gi": "--agent-resources requests.cpu=1,limits.memory=1Gi",
		"--cluster-labels a=1,b=2; --set clusterLabels.a=null":                      "--cluster-labels b=2",
		"--mtu 1400 --aliases 10.9.0.0/16; --set mtu=null,aliases={}":               "",
		"--transit nodeport --transit-tcp-only; --set transit.service=":             "",
	} {
		got, err := storedAfter(strings.Split(set, ";")...)
		want, flagsErr := storedAfter(flags)
		if err != nil || flagsErr != nil || got != want {
			t.Errorf("%s:\n got %s, %v\nwant %s, %v", set, got, err, want, flagsErr)
		}
	}
}

func TestSetRejectsBadValues(t *testing.T) {
	for line, want := range map[string]string{
		"--set cluster.name=east":                "did you mean clusterName?",
		"--set etcd-storage-class=fast":          "did you mean etcd.storageClass?",
		"--set etcd.membres=3":                   "did you mean etcd.members?",
		"--set kubeProxyReplacement=true":        "no such value",
		"--set gateway=true":                     "such as gateway.enabled",
		"--set mode":                             "want KEY=VALUE",
		"--set mode.x=1":                         "want a single value",
		"--set clusterID=300":                    `"300" is not a valid`,
		"--set podCIDRs[1]=10.0.0.0/8":           "item 0 is missing",
		"--set agent.resources.limit.memory=1Gi": `no key "limit"`,
		"--set agent.resources=1":                "does not have the value's type",
		"--set dashboards.enabled=true":          "only the Helm chart",
		"--set apiServer.port=443":               "apiServer.host",
		"--set mode=cni --mode chained":          "the same option",
	} {
		_, err := storedAfter(line)
		if cli.ExitCode(t.Context(), err, true) != cli.ExitUsage || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", line, err, want)
		}
	}
}

func TestSetTakesEveryValueThatHasAFlag(t *testing.T) {
	for _, option := range installopt.All {
		if option.Flag == "" || option.Flag == "skip-virtual-nodes" {
			continue
		}
		if _, err := storedAfter("--set " + option.Value + "=null"); err != nil {
			t.Error(err)
		}
	}
}
