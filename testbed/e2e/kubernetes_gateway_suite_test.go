package e2e

import (
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"causeway/internal/dev/testenv"
	"causeway/internal/kinds"
	"causeway/testbed"
	"causeway/testbed/internal/host"
)

// The whole Gateway API conformance suite, or the tests that CAUSEWAY_SPECS
// selects. CAUSEWAY_GATEWAY_BED names a running test-bed to use.
func TestKubernetesGatewayConformance(t *testing.T) {
	testenv.Release(t, testenv.Gateway)
	needKubernetes(t)
	if dir := os.Getenv("CAUSEWAY_GATEWAY_BED"); dir != "" {
		bed, err := testbed.Open(dir)
		if err != nil {
			t.Fatal(err)
		}
		flags := append([]string{"-cleanup-base-resources=false"}, strings.Fields(os.Getenv("CAUSEWAY_GATEWAY_FLAGS"))...)
		k := &kube{T: t, bed: bed}
		k.applySuitesCRDs()
		k.runGatewaySuite(os.Getenv("CAUSEWAY_SPECS"), flags...)
		return
	}
	k := ownKubernetes(t, testbed.Options{Clusters: []string{"east"}, Nodes: 2, Gateway: true})
	k.applySuitesCRDs()
	k.runGatewaySuite(os.Getenv("CAUSEWAY_SPECS"), "-cleanup-base-resources=false")
}

// applySuitesCRDs replaces the CRDs that install embeds. The suite needs those of its own release.
func (k *kube) applySuitesCRDs() {
	dir, err := exec.CommandContext(k.Context(), "go", "list", "-m", "-f", "{{.Dir}}", "sigs.k8s.io/gateway-api").Output()
	if err != nil {
		k.Fatalf("finding Gateway API's module: %v", err)
	}

	args := []string{"--context", "east", "apply", "--server-side", "--force-conflicts"}
	for _, kind := range kinds.For(kinds.Gateway | kinds.Controls) {
		if kind.Group == gatewayv1.GroupName {
			file := kind.Group + "_" + kind.Resource + ".yaml"
			args = append(args, "-f", filepath.Join(strings.TrimSpace(string(dir)), "config/crd/experimental", file))
		}
	}
	k.kubectl(args...)
}

// gatewaySample has a test of each profile, and of TLS in both directions.
var gatewaySample = []string{
	"HTTPRouteMatching", "HTTPRouteHTTPSListener", "HTTPRouteRewritePath", "HTTPRouteReferenceGrant", "HTTPRouteBackendProtocolWebSocket",
	"BackendTLSPolicy", "ListenerSetHTTPRouting", "GRPCExactMethodMatching", "TLSRouteSimpleSameNamespace", "TCPRouteReferenceGrant", "UDPRoute",
	"MeshTrafficSplit", "MeshGRPCRouteWeight",
}

func TestKubernetesGatewaySample(t *testing.T) {
	testenv.Release(t, testenv.Gateway)
	t.Parallel()
	k := kubernetesBed(t)
	t.Cleanup(func() { // The suite does not wait for its namespaces to go.
		if out, err := k.try("", "--context", "east", "delete", "namespaces", "-l", "gateway-conformance", inTime); err != nil {
			t.Errorf("deleting the suite's namespaces: %v\n%s", err, out)
		}
	})
	// Other tests share this test-bed and its CPUs, so it keeps the CRDs that install embeds.
	summary := k.runGatewaySuite("^("+strings.Join(gatewaySample, "|")+")$", "-allow-crds-mismatch",
		"-timeout-config-overrides=MaxTimeToConsistency:120;GetTimeout:60;DeleteTimeout:60")
	if want := fmt.Sprintf("of %d tests passed", len(gatewaySample)); !strings.Contains(summary, want) {
		t.Errorf("the sample names a test that does not exist: want %q", want)
	}
}

// runGatewaySuite runs the selected tests on the external host against cluster
// east, and returns the summary.
func (k *kube) runGatewaySuite(selection string, flags ...string) string {
	program := k.buildGatewaySuite()
	state, err := k.bed.State()
	if err != nil {
		k.Fatal(err)
	}
	east, err := clusterOf(state, "east")
	if err != nil {
		k.Fatal(err)
	}
	k.forwardFromWorld(fmt.Sprint("127.0.0.1:", east.Kubernetes.Port))
	kubeconfig := filepath.Join(k.TempDir(), "kubeconfig")
	if err := os.WriteFile(kubeconfig, []byte(k.kubectl("config", "view", "--minify", "--flatten", "--context", "east")), 0o600); err != nil {
		k.Fatal(err)
	}
	log, err := os.Create(k.bed.Internals().Path("world", "gateway-suite.log"))
	if err != nil {
		k.Fatal(err)
	}
	defer log.Close()
	argv := append([]string{
		program, "-test.v", "-test.parallel=4", "-select=" + selection, "-kubeconfig=" + kubeconfig, "-gateway-class=causeway",
		"-usable-address=" + east.AddressPool()[0].Last.String(), "-unusable-address=192.0.2.1",
	}, flags...)
	began := time.Now()
	code, err := k.bed.Exec(k.Context(), testbed.Target{Cluster: "world"}, argv, testbed.Stdio{Out: log, Err: log})
	output, readErr := os.ReadFile(log.Name())
	if err := errors.Join(err, readErr); err != nil {
		k.Fatal(err)
	}
	summary, failures := digestGatewayLog(string(output))
	if code != 0 || summary == "" {
		k.Errorf("the suite exited with code %d\n%s", code, failures)
	}
	k.Logf("Gateway API conformance, after %s:\n%s%s", time.Since(began).Round(time.Second), summary, gatewayStandIns)
	return summary
}

const gatewayStandIns = `stand-in: testbed/thirdparty/gatewaysuite/echo-advanced replaces Istio's echo server and client in the mesh tests
echo-basic is built from the source of the suite's image, and CoreDNS is the test-bed's`

var (
	// A line that starts with === says which test the following lines belong to.
	suiteHeader  = regexp.MustCompile(`^=== [A-Z]+ +(\S+)`)
	suiteFailure = regexp.MustCompile(`^ *--- FAIL: (\S+)`)
)

// digestGatewayLog returns the summary, and the end of the log of each failed
// test that has no failed subtest.
func digestGatewayLog(log string) (summary, failures string) {
	byTest := map[string][]string{}
	current := ""
	var failed []string
	for line := range strings.Lines(log) {
		if text, ok := strings.CutPrefix(line, "summary: "); ok {
			summary += text
		} else if m := suiteHeader.FindStringSubmatch(line); m != nil {
			current = m[1]
		} else if m := suiteFailure.FindStringSubmatch(line); m != nil {
			failed = append(failed, m[1])
		} else if !strings.HasPrefix(strings.TrimSpace(line), "--- ") {
			byTest[current] = append(byTest[current], line)
		}
	}
	if len(failed) == 0 { // The suite crashed, or did not start.
		failed = []string{current}
	}
	for _, name := range failed {
		if !slices.ContainsFunc(failed, func(other string) bool { return strings.HasPrefix(other, name+"/") }) {
			lines := byTest[name]
			failures += "FAIL " + name + "\n" + strings.Join(lines[max(0, len(lines)-12):], "")
		}
	}
	return summary, failures
}

// buildGatewaySuite builds the suite and its servers in the test-bed's directory,
// maps the suite's images to them, and returns the suite's path.
func (k *kube) buildGatewaySuite() string {
	dir := filepath.Join(k.bed.BinDir(), "gatewaysuite")
	program := filepath.Join(dir, "conformance.test")
	for _, args := range [][]string{
		{"test", "-vet=off", "-c", "-o", program, "."},
		{"build", "-o", dir + "/", "./echo-advanced", "sigs.k8s.io/gateway-api-conformance-images/echo-basic"},
	} {
		cmd := exec.CommandContext(k.Context(), "go", args...)
		cmd.Dir = "../thirdparty/gatewaysuite"
		if out, err := cmd.CombinedOutput(); err != nil {
			k.Fatalf("%v: %v\n%s", cmd.Args, err, out)
		}
	}
	if err := os.Symlink("echo-advanced", filepath.Join(dir, "client")); errors.Is(err, os.ErrExist) {
		return program // An earlier run has mapped the images.
	} else if err != nil {
		k.Fatal(err)
	}
	image := func(pattern, name string) map[string]any {
		return map[string]any{"image": pattern, "command": []string{filepath.Join(dir, name)}, "env": map[string]string{"PATH": dir}}
	}
	// The test-bed's own echo-basic is older, and lacks retries, TCP and UDP.
	k.addImages(image("*/conformance/echo-basic:v0.*", "echo-basic"), image("*/echo-advanced:*", "echo-advanced"))
	return program
}

// forwardFromWorld makes a loopback address of this machine available at the same
// address on the external host, which has no route to the API server.
func (k *kube) forwardFromWorld(address string) {
	var listener net.Listener
	if err := host.InNS(k.bed.Internals().WorldNS(), func() (err error) {
		listener, err = net.Listen("tcp", address)
		return err
	}); err != nil {
		k.Fatal(err)
	}
	var running sync.WaitGroup
	k.Cleanup(func() { listener.Close(); running.Wait() })
	pipe := func(to, from net.Conn) {
		_, _ = io.Copy(to, from)
		to.Close()
	}
	running.Go(func() {
		for {
			client, err := listener.Accept()
			if err != nil {
				return
			}
			server, err := net.Dial("tcp", address)
			if err != nil {
				client.Close()
				continue
			}
			running.Go(func() { pipe(server, client) })
			running.Go(func() { pipe(client, server) })
		}
	})
}
