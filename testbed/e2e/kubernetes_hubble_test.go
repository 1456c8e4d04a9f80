package e2e

import (
	"bufio"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"causeway/internal/dev/testenv"
	"causeway/testbed"
)

// The hubble CLI and the web UI reach an installed agent with only a kubeconfig.
func TestKubernetesHubbleAndUI(t *testing.T) {
	testenv.Release(t, testenv.Flows)
	parallel(t)
	hubble := testenv.HubbleCLI(t)
	k := ownKubernetes(t, testbed.Options{Clusters: []string{"east"}, Nodes: 2, Bare: true})
	k.must("install", "--context", "east", "--image", "registry.example.com/causeway/clustermesh:v1", "--etcd-members", "1", "--hubble-loopback-port", "4245")
	k.must("certs", "issue", "--context", "east", "--for", "hubble", "--out", t.TempDir())
	for name, argv := range map[string][]string{
		"clustermesh hubble": {k.bed.Internals().Binary(), "hubble", "--context", "east", "--listen", "127.0.0.1:0"},
		"port-forward":       {filepath.Join(k.bed.BinDir(), "kubectl"), "--context", "east", "-n", "causeway-system", "port-forward", "ds/causeway-agent", ":4245"},
	} {
		t.Run(name, func(t *testing.T) {
			k := &kube{T: t, bed: k.bed}
			address := k.listening(argv)
			for args, want := range map[string]string{"status": "Connected Nodes: 2/2", "observe --last 1 -o json": `"node_name":"east/node`} {
				k.eventually("hubble "+args, func() string {
					out, err := exec.CommandContext(t.Context(), hubble, append(strings.Fields(args), "--server", address)...).CombinedOutput()
					if err != nil || !strings.Contains(string(out), want) {
						return fmt.Sprintf("%v: %s", err, out)
					}
					return ""
				})
			}
		})
	}
	t.Run("clustermesh ui", func(t *testing.T) {
		k := &kube{T: t, bed: k.bed}
		base := "http://" + k.listening([]string{k.bed.Internals().Binary(), "ui", "--all-contexts", "--listen", "127.0.0.1:0"})
		k.pageHas(base+"/", "2 of 2 nodes up")
		k.pageHas(base+"/flows", "east/node")
		k.kubectl("--context", "east", "-n", "causeway-system", "delete", "pods", "--selector", "app.kubernetes.io/component=agent")
		k.must("status", "--context", "east", "--wait", kubernetesWait.String())
		k.pageHas(base+"/", "The mesh is healthy")
		k.pageHas(base+"/flows", "east/node")
	})
}

// pageHas waits until a page of the UI contains a text.
func (k *kube) pageHas(url, want string) {
	k.Helper()
	k.eventually(url, func() string {
		response, err := http.Get(url)
		if err != nil {
			return err.Error()
		}
		defer response.Body.Close()
		page, err := io.ReadAll(response.Body)
		if err != nil || !strings.Contains(string(page), want) {
			return fmt.Sprintf("no %q (%v) in %s", want, err, page)
		}
		return ""
	})
}

// listening runs a command until the test ends, and returns the loopback address
// in its first line of output.
func (k *kube) listening(argv []string) string {
	k.Helper()
	cmd := exec.CommandContext(k.Context(), argv[0], argv[1:]...)
	cmd.Env, cmd.Stderr = append(os.Environ(), "KUBECONFIG="+k.bed.Kubeconfig()), k.Output()
	out, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		k.Fatal(err)
	}
	k.Cleanup(func() { _ = cmd.Wait() }) // killed at the end of the test
	line, err := bufio.NewReader(out).ReadString('\n')
	address := regexp.MustCompile(`127\.0\.0\.1:\d+`).FindString(line)
	if address == "" {
		k.Fatalf("%q printed %q: %v", argv, line, err)
	}
	return address
}
