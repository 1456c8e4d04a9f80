//go:build linux && !client

package main

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"causeway/cmd/clustermesh/internal/clitest"
	"causeway/internal/dev/testenv"
	"causeway/k8s/cni"
)

// TestCNIPlugin invokes the binary as a container runtime does, through a link
// with the plugin's name, and also as a subcommand.
func TestCNIPlugin(t *testing.T) {
	agent := clitest.NewFakeAgent(t, map[string]string{"GET /v1/cni": `{"ready":false,"reason":"it is the test's"}`})
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	call := func(name, command string, args ...string) (string, error) {
		program := filepath.Join(dir, name)
		if _, err := os.Lstat(program); err != nil {
			if err := os.Symlink(self, program); err != nil {
				t.Fatal(err)
			}
		}
		c := exec.Command(program, args...)
		c.Env = append(os.Environ(), "GORACE=atexit_sleep_ms=0", "CNI_COMMAND="+command, "CNI_PATH="+dir)
		c.Stdin = strings.NewReader(`{"cniVersion":"1.1.0","name":"pods","type":"causeway-cni","socket":"` + agent.Socket + `"}`)
		out, err := c.CombinedOutput()
		return string(out), err
	}
	for name, args := range map[string][]string{cni.Name: nil, "clustermesh": {"cni"}} {
		if out, err := call(name, "VERSION", args...); err != nil || !strings.Contains(out, `"1.1.0"`) {
			t.Errorf("%s VERSION: %v\n%s", name, err, out)
		}
		out, err := call(name, "STATUS", args...)
		if err == nil || !strings.Contains(out, `"code": 50`) || !strings.Contains(out, "it is the test's") || strings.Contains(out, "error:") {
			t.Errorf("%s STATUS: %v\n%s", name, err, out)
		}
		if out, err := call(name, "", args...); err != nil || !strings.Contains(out, "is Causeway's CNI plugin") {
			t.Errorf("%s: %v\n%s", name, err, out)
		}
	}
}

func TestLoopbackPlugin(t *testing.T) {
	testenv.Root(t)
	pod := exec.CommandContext(t.Context(), "sleep", "infinity")
	pod.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET}
	if err := pod.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = pod.Wait() })

	for _, step := range []struct {
		command, config, want string
		fails                 bool
	}{
		{"CHECK", `"cniVersion":"1.0.0"`, "has no address", true},
		{"ADD", `"cniVersion":"0.3.1"`, "127.0.0.1/8", false}, // containerd's version
		{"CHECK", `"cniVersion":"1.0.0"`, "", false},
		{"ADD", `"cniVersion":"1.0.0","prevResult":{"ips":[{"address":"10.1.1.7/24"}]}`, "10.1.1.7/24", false},
		{"DEL", `"cniVersion":"0.3.1"`, "", false},
	} {
		plugin := exec.Command("/proc/self/exe")
		plugin.Args[0] = cni.LoopbackName
		plugin.Env = append(os.Environ(), "GORACE=atexit_sleep_ms=0", "CNI_COMMAND="+step.command, "CNI_PATH=/none",
			"CNI_CONTAINERID=pod", "CNI_IFNAME=lo", fmt.Sprintf("CNI_NETNS=/proc/%d/ns/net", pod.Process.Pid))
		plugin.Stdin = strings.NewReader(`{"name":"cni-loopback","type":"loopback",` + step.config + `}`)

		out, err := plugin.CombinedOutput()
		if (err != nil) != step.fails || !strings.Contains(string(out), step.want) {
			t.Errorf("%s with %s: %v\n%s", step.command, step.config, err, out)
		}
	}
}
