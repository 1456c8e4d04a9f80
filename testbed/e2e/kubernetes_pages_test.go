package e2e

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"

	"causeway/k8s/install"
	"causeway/testbed/internal/host"
	"causeway/testbed/internal/transcript"
)

// kubectlLine matches a call of kubectl on a line of its own, or amid a text.
var kubectlLine = regexp.MustCompile("(?m)^ *((?:clustermesh crds[^|\n`]*\\| )?kubectl .*)$|`((?:clustermesh crds[^|\n`]*\\| )?kubectl [^`]+)`")

// examples are the objects that the manual takes for granted.
const examples = `
{apiVersion: v1, kind: Namespace, metadata: {name: shop}}
---
{apiVersion: v1, kind: Secret, metadata: {name: causeway-workload-ca, namespace: causeway-system}}
---
{apiVersion: v1, kind: Service, metadata: {name: causeway-dns, namespace: causeway-system}, spec: {ports: [{port: 53}]}}
---
{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: cart, namespace: shop}, spec: {podSelector: {}}}
---
{apiVersion: multicluster.x-k8s.io/v1beta1, kind: ServiceExport, metadata: {name: cart}}
---
{apiVersion: v1, kind: Service, metadata: {name: cart, namespace: shop}, spec: {ports: [{port: 80}]}}
---
{apiVersion: networking.k8s.io/v1, kind: IngressClass, metadata: {name: causeway}, spec: {controller: example.com/none}}
`

// dryKubectl turns mutating commands into server-side dry runs.
const dryKubectl = `kubectl() {
	case " $* " in
	*" wait service"*) set -- "$@" --help ;; # TestKubernetesServiceConditions has Services for it.
	*" get "* | *" describe "* | *" logs "* | *" edit "* | *" diff "* | *" wait "* | *" --help "*) ;;
	*" port-forward "* | *" create token "*) set -- "$@" --help ;; # They have no dry run.
	*) set -- "$@" --dry-run=server ;;
	esac
	command kubectl --context east "$@"
}
`

var yamlBlock = regexp.MustCompile("(?s)```yaml\n(.*?)```")

// applyGatewayPage creates the gateway page's prerequisites, and has the API
// server validate its manifests. The returned function removes the CRDs.
func (k *kube) applyGatewayPage() (undo func()) {
	k.Helper()
	withCRDs := func(args ...string) {
		if _, err := k.try(string(install.GatewayCRDs()), append(args, "--context", "east", "-f", "-")...); err != nil {
			k.Fatal(err)
		}
	}
	withCRDs("apply", "--server-side")
	withCRDs("wait", "--for=condition=Established", "--timeout="+kubernetesWait.String())
	for _, m := range yamlBlock.FindAllStringSubmatch(readPage(k.T, "../../docs/use/gateway.md"), -1) {
		k.apply("east", m[1])
	}
	return func() { withCRDs("delete") }
}

// tryKubectlOfPages enters each kubectl of the manual in the cluster east, where
// Causeway is installed. The test-bed's page and the marked tasks have tests of their own.
func (k *kube) tryKubectlOfPages() {
	k.Helper()
	home := k.TempDir()
	k.must("certs", "authority", "--cluster", "east", "--out", filepath.Join(home, "east-pki"))
	k.must("connect", "--context", "east", "--to", "west", "--dry-run", "--output-dir", filepath.Join(home, "clusters"))
	for name, text := range map[string]string{
		"closed.yaml": examples, "shop.yaml": examples, "credentials": "user:password", "ca.crt": "PEM",
	} {
		if err := os.WriteFile(filepath.Join(home, name), []byte(text), 0o600); err != nil {
			k.Fatal(err)
		}
	}
	for _, cluster := range []string{"east", "west"} {
		k.kubectl("--context", cluster, "apply", "-f", filepath.Join(home, "closed.yaml"))
	}
	defer k.applyGatewayPage()()
	// A later check expects no Service in the namespace.
	defer k.kubectl("--context", "east", "-n", "causeway-system", "delete", "service", "causeway-dns")
	pages, err := filepath.Glob("../../docs/use/*.md")
	if err != nil {
		k.Fatal(err)
	}
	tried := map[string]bool{}
	for _, page := range append(pages, "../../README.md") {
		text := transcript.WithoutTasks(readPage(k.T, page))
		for _, m := range kubectlLine.FindAllStringSubmatch(text, -1) {
			command := m[1] + m[2]
			if tried[command] {
				continue
			}
			tried[command] = true
			if len(strings.Fields(command)) == 2 { // only named
				command += " --help"
			}
			cmd := exec.CommandContext(k.Context(), "bash", "-eo", "pipefail", "-c", dryKubectl+command)
			cmd.Dir = home
			cmd.Env = append(host.Sharing(os.Environ()), "KUBECONFIG="+k.bed.Kubeconfig(), "HOME="+k.bed.Internals().Path("home"),
				"PATH="+k.bed.BinDir()+":"+os.Getenv("PATH"), "KUBE_EDITOR=true")
			out, err := cmd.CombinedOutput()
			// Helm users create objects that the CLI has already created here. A Peering
			// would change the mesh; TestKubernetesGitOps covers those.
			if err != nil && !strings.Contains(string(out), "already exists") &&
				!strings.Contains(string(out), `peerings.causeway.io "west" not found`) {
				k.Errorf("%s: %s: %v\n%s", page, command, err, out)
			}
			// Only Helm has a setup Job.
			if strings.Contains(command, " -l ") && !strings.Contains(command, "component=setup") &&
				strings.Contains(string(out), "No resources found") {
				k.Errorf("%s: %s selects nothing", page, command)
			}
		}
	}
	if len(tried) < 15 {
		k.Errorf("found only %d calls of kubectl", len(tried))
	}
}
