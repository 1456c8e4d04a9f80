package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"sigs.k8s.io/yaml"

	"causeway/agent"
	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/clitest"
	"causeway/identity"
	"causeway/k8s/install"
	"causeway/k8s/install/options"
)

// emptyCluster starts an API server that has only Service CIDRs, and returns a
// kubeconfig with the context "east".
func emptyCluster(t *testing.T) (kubeconfig string) {
	t.Helper()
	return clusterWith(t, "", nil)
}

// clusterWith is emptyCluster with one object, matched by the suffix of its path.
func clusterWith(t *testing.T, path string, object any) (kubeconfig string) {
	t.Helper()
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		if strings.HasSuffix(r.URL.Path, "/servicecidrs/kubernetes") {
			_, _ = io.WriteString(w, `{"kind":"ServiceCIDR","apiVersion":"networking.k8s.io/v1","metadata":{"name":"kubernetes"},"spec":{"cidrs":["10.96.0.0/16"]}}`)
			return
		}
		if path != "" && strings.HasSuffix(r.URL.Path, path) {
			_ = json.NewEncoder(w).Encode(object)
			return
		}
		w.WriteHeader(http.StatusNotFound)
		_, _ = io.WriteString(w, `{"kind":"Status","apiVersion":"v1","status":"Failure","reason":"NotFound","code":404}`)
	}))
	t.Cleanup(server.Close)
	kubeconfig = filepath.Join(t.TempDir(), "kubeconfig")
	text := "apiVersion: v1\nkind: Config\ncurrent-context: east\nclusters: [{name: c, cluster: {server: \"" + server.URL + "\"}}]\n" +
		"users: [{name: c, user: {}}]\ncontexts: [{name: east, context: {cluster: c, user: c}}, {name: west, context: {cluster: c, user: c}}]\n"
	if err := os.WriteFile(kubeconfig, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return kubeconfig
}

func TestInstallPrintsTheObjects(t *testing.T) {
	kubeconfig := emptyCluster(t)
	args := []string{"install", "--kubeconfig", kubeconfig, "--context", "east", "--dry-run", "-o", "yaml", "--api-server", "192.0.2.1:6443"}
	got := runCLI(t, nil, append(args, "--pod-cidr", "10.1.0.0/16", "--image", "example.com/c:v1", "--etcd-members", "1")...)
	if got.code != cli.ExitOK || got.err != "" {
		t.Fatalf("got %+v", got)
	}
	for _, want := range []string{"kind: DaemonSet", "kind: StatefulSet", "image: example.com/c:v1", `name: "east"`, `serviceCIDRs: ["10.96.0.0/16"]`, "replicas: 1"} {
		if !strings.Contains(got.out, want) {
			t.Errorf("%q is not in the manifest", want)
		}
	}
	if strings.Contains(got.out, "PRIVATE KEY") || strings.Contains(got.out, "kind: Secret") {
		t.Error("a secret is in the manifest")
	}
	// The simplest command line works, however the binary was built.
	if got := runCLI(t, nil, append(args, "--pod-cidr", "10.1.0.0/16")...); got.code != cli.ExitOK || !strings.Contains(got.out, "image: causeway/clustermesh:") {
		t.Errorf("without an image: %+v", got)
	}
	if got := runCLI(t, nil, args...); got.code != cli.ExitFailed || !strings.Contains(got.err, "--pod-cidr") {
		t.Errorf("without pod CIDRs: %+v", got)
	}
}

// configOf parses the agent configuration in a manifest, as an agent does.
func configOf(t *testing.T, manifest string) (cfg agent.Config) {
	t.Helper()
	for text := range strings.SplitSeq(manifest, "\n---\n") {
		var object struct {
			Kind string
			Data map[string]string
		}
		if err := yaml.Unmarshal([]byte(text), &object); err != nil {
			t.Fatal(err)
		}
		if config := object.Data["agent.yaml"]; config != "" {
			if err := yaml.UnmarshalStrict([]byte(config), &cfg); err != nil {
				t.Fatalf("%v in\n%s", err, config)
			}
			return cfg
		}
	}
	t.Fatal("the agent configuration is missing")
	return cfg
}

// Values must reach agents unchanged, although YAML gives many of them a special meaning.
func TestInstallOptionsReachAgentConfig(t *testing.T) {
	kubeconfig := emptyCluster(t)
	flags := []string{"--cluster-name=on", "--cluster-name=123", "--cluster-name=null", "--cluster-name=1e3", "--cluster-id=7", "--pod-cidr=fd00:1::/48", "--service-cidr=fd00:2::/112"}
	for _, mode := range []string{options.ModeCNI, options.ModeChained} {
		for _, encryption := range []identity.Encryption{identity.EncryptAll, identity.EncryptInterCluster, identity.EncryptOff} {
			flags = append(flags, "--mode="+mode+" --encryption="+string(encryption))
		}
	}
	for _, option := range flags {
		args := []string{"install", "--kubeconfig", kubeconfig, "--context", "east", "--dry-run", "-o", "yaml", "--api-server", "192.0.2.1:6443"}
		if !strings.Contains(option, "cidr") {
			args = append(args, "--pod-cidr=10.1.0.0/16")
		}
		if strings.Contains(option, "service-cidr") {
			args = append(args, "--pod-cidr=fd00:1::/48")
		}
		got := runCLI(t, nil, append(args, strings.Fields(option)...)...)
		if got.code != cli.ExitOK {
			t.Errorf("%s: %+v", option, got)
			continue
		}
		cfg := configOf(t, got.out)
		for part := range strings.FieldsSeq(option) {
			name, want, _ := strings.Cut(part, "=")
			has := map[string]string{
				"--cluster-name": cfg.Cluster.Name, "--cluster-id": fmt.Sprint(cfg.Cluster.ConfiguredID), "--pod-cidr": fmt.Sprint(cfg.Cluster.PodCIDRs[0]),
				"--service-cidr": fmt.Sprint(cfg.Cluster.ServiceCIDRs[0]), "--encryption": string(cfg.Encryption.Mode),
				"--mode": map[bool]string{false: options.ModeCNI, true: options.ModeChained}[cfg.Cluster.Chained],
			}[name]
			if has != want {
				t.Errorf("%s: agents read %q", part, has)
			}
		}
	}
}

func TestInstallRejectsBadOptions(t *testing.T) {
	kubeconfig := emptyCluster(t)
	for _, tc := range []struct {
		args string
		code int
		want string
	}{
		{"install", cli.ExitUsage, "--cluster-name"},
		{"install --context north", cli.ExitUsage, "north"},
		{"install --context east --pod-cidr x", cli.ExitUsage, "--pod-cidr"},
		{"install --context east", cli.ExitFailed, "--api-server"}, // the kubeconfig's server is on loopback
		{"install --context east --cluster-id 256", cli.ExitUsage, "cluster-id"},
		{"upgrade --context east", cli.ExitFailed, "not installed"},
		{"uninstall --context east --yes", cli.ExitFailed, "not installed"},
		{"connect --to east", cli.ExitUsage, "--context"},
		{"connect --context east --to east", cli.ExitUsage, "itself"},
		{"connect --context east --to north", cli.ExitUsage, "it has east, west"},
		{"connect --context east --to west", cli.ExitFailed, "at west"},
		{"connect --context east --to west - ", cli.ExitUsage, "cannot be combined"},
	} {
		got := runCLI(t, nil, append(strings.Fields(tc.args), "--kubeconfig", kubeconfig)...)
		if got.code != tc.code || got.out != "" || !strings.Contains(got.err, tc.want) {
			t.Errorf("%s: got %+v, want code %d and %q", tc.args, got, tc.code, tc.want)
		}
	}
}

func TestDryRunReportsPlannedActions(t *testing.T) {
	args := "install --context east --pod-cidr 10.1.0.0/16 --api-server 192.0.2.1:6443 --check=false --dry-run --kubeconfig "
	got := runCLI(t, nil, strings.Fields(args+emptyCluster(t))...)
	if got.code != cli.ExitOK || !strings.Contains(got.out, "would create  DaemonSet causeway-system/causeway-agent\n") ||
		!strings.Contains(got.out, "would create  Secret causeway-system/causeway-authority\n") || strings.Contains(got.out, "created") {
		t.Errorf("got %+v", got)
	}
}

// installedCluster is an API server that has the options of an installation.
func installedCluster(t *testing.T, flags ...string) (kubeconfig string) {
	t.Helper()
	args := "install --context east --pod-cidr 10.1.0.0/16 --api-server 192.0.2.1:6443 --dry-run -o yaml --kubeconfig "
	manifest := runCLI(t, nil, append(strings.Fields(args+emptyCluster(t)), flags...)...)
	var kept map[string]any
	for text := range strings.SplitSeq(manifest.out, "\n---\n") {
		if strings.Contains(text, "\n  name: "+install.OptionsName+"\n") {
			if err := yaml.Unmarshal([]byte(text), &kept); err != nil {
				t.Fatal(err)
			}
		}
	}
	return clusterWith(t, "/configmaps/"+install.OptionsName, kept)
}

// The error names the immutable option, not a consequence of changing it.
func TestModeIsImmutable(t *testing.T) {
	kubeconfig := installedCluster(t)
	for _, command := range []string{"install", "upgrade"} {
		got := runCLI(t, nil, command, "--context", "east", "--mode", "chained", "--kubeconfig", kubeconfig)
		if got.code != cli.ExitFailed || !strings.Contains(got.err, `--mode: cannot change the installed value "cni" to "chained"`) || strings.Contains(got.err, "--encryption") {
			t.Errorf("%s: %+v", command, got)
		}
	}
}

func TestUninstallPrompts(t *testing.T) {
	kubeconfig := installedCluster(t)
	for _, purge := range []string{"--purge=false", "--purge"} {
		var out, errs bytes.Buffer
		e := clitest.NewEnv(&out, &errs, nil)
		e.In = strings.NewReader("n\n")
		e.TerminalIn = true
		code := run(t.Context(), e, []string{"uninstall", purge, "--context", "east", "--kubeconfig", kubeconfig})
		requested := errs.String()
		if code != cli.ExitFailed || !strings.Contains(requested, "New pods will not start") || strings.Contains(requested, "will be deleted") != (purge == "--purge") {
			t.Errorf("%s: code %d, requests %q", purge, code, requested)
		}
	}
}

func TestHelmManagedInstallation(t *testing.T) {
	kubeconfig := clusterWith(t, "/daemonsets/"+install.AgentName, map[string]any{
		"apiVersion": "apps/v1", "kind": "DaemonSet",
		"metadata": map[string]any{"name": install.AgentName, "annotations": map[string]string{"meta.helm.sh/release-name": "mesh"}},
	})
	for _, command := range []string{"upgrade", "uninstall --yes"} {
		got := runCLI(t, nil, append(strings.Fields(command), "--context", "east", "--kubeconfig", kubeconfig)...)
		if got.code != cli.ExitFailed || !strings.Contains(got.err, "helm upgrade") || !strings.Contains(got.err, "release mesh") {
			t.Errorf("%s: %+v", command, got)
		}
	}
}

func TestCRDs(t *testing.T) {
	got := runCLI(t, nil, "crds")
	if got.code != cli.ExitOK || strings.Count(got.out, "\nkind: CustomResourceDefinition\n") != 11 || strings.Count(got.out, "\n---\n") != 10 || !strings.Contains(got.out, "name: agentqueries.causeway.io") ||
		!strings.Contains(got.out, "name: serviceexports.multicluster.x-k8s.io") || !strings.Contains(got.out, "name: serviceimports.multicluster.x-k8s.io") {
		t.Errorf("got %+v", got)
	}
}

func TestCRDsOmitsCiliumsOwn(t *testing.T) {
	const name = "ciliumnetworkpolicies.cilium.io"
	kubeconfig := clusterWith(t, name, map[string]any{"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "metadata": map[string]any{"name": name}})
	got := runCLI(t, nil, "crds", "--kubeconfig", kubeconfig, "--context", "east")
	if got.code != cli.ExitOK || strings.Contains(got.out, name) || !strings.Contains(got.err, name) || !strings.Contains(got.out, "agentqueries") {
		t.Errorf("exit code %d: %s", got.code, got.err)
	}
}

func TestInstallSetsTheVXLANPort(t *testing.T) {
	args := []string{"install", "--kubeconfig", emptyCluster(t), "--context", "east", "--dry-run", "-o", "yaml", "--mode", "chained", "--pod-cidr", "10.1.0.0/16", "--vxlan-port"}
	if got := configOf(t, runCLI(t, nil, append(args, "4799")...).out).Node.VXLANPort; got != 4799 {
		t.Errorf("agents use port %d", got)
	}
	if got := runCLI(t, nil, append(args, "51871")...); got.code != cli.ExitFailed || !strings.Contains(got.err, "--wireguard-ports") {
		t.Errorf("WireGuard's port: %+v", got)
	}
}

func TestSetupJobNamesHelmValues(t *testing.T) {
	values := filepath.Join(t.TempDir(), "values.yaml")
	text := "{clusterName: east, mode: cni, podCIDRs: [10.1.0.0/16], routeByAddress: true, setup: {check: false}}"
	if err := os.WriteFile(values, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}

	got := runCLI(t, nil, "prepare-cluster", "--kubeconfig", emptyCluster(t), "--release", "causeway", "--values", values)
	if got.code != cli.ExitUsage || !strings.Contains(got.err, "routeByAddress=true requires mode=chained") {
		t.Errorf("got %+v", got)
	}
}
