//go:build linux

package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"

	"github.com/vishvananda/netns"

	testbedhost "causeway/testbed/internal/host"
)

// cniPlugin calls a node's CNI plugin, as its container runtime does.
type cniPlugin struct {
	node    netns.NsHandle
	program string
	config  []byte
	// cpu is the CPU time of all calls, in nanoseconds.
	cpu atomic.Int64
}

// A sandbox is a pod's network namespace, without a container.
type sandbox struct {
	namespace, name, uid string
	netns                netns.NsHandle
}

func newSandbox(namespace, name, uid string) (*sandbox, error) {
	s := &sandbox{namespace: namespace, name: name, uid: uid}
	return s, testbedhost.OnThread(func() (err error) {
		s.netns, err = netns.New()
		return err
	})
}

func inNamespace(ns netns.NsHandle, do func() error) error {
	return testbedhost.OnThread(func() error {
		if err := netns.Set(ns); err != nil {
			return err
		}
		return do()
	})
}

// openPlugin reads a node's network configuration, of which it uses the first plugin.
func (b *bed) openPlugin(ctx context.Context, node string) (*cniPlugin, error) {
	files, _ := filepath.Glob(filepath.Join(b.dir, node, "cni", "conf", "*.conflist"))
	if len(files) == 0 {
		return nil, fmt.Errorf("%s has no CNI configuration", node)
	}
	text, err := os.ReadFile(files[0])
	if err != nil {
		return nil, err
	}
	var list struct {
		CNIVersion, Name string
		Plugins          []map[string]any
	}
	if err := json.Unmarshal(text, &list); err != nil || len(list.Plugins) == 0 {
		return nil, errors.Join(fmt.Errorf("%s has no plugin", files[0]), err)
	}

	first := list.Plugins[0]
	first["cniVersion"] = list.CNIVersion
	first["name"] = list.Name
	p := &cniPlugin{program: filepath.Join(b.dir, node, "cni", "bin", fmt.Sprint(first["type"]))}
	if p.config, err = json.Marshal(first); err != nil {
		return nil, err
	}

	name, err := output(b.testbed(ctx, "exec", node, "--", "ip", "netns", "identify"))
	if err != nil {
		return nil, err
	}
	p.node, err = netns.GetFromName(strings.TrimSpace(name))
	return p, err
}

func (p *cniPlugin) call(ctx context.Context, command string, pod *sandbox) error {
	cmd := exec.CommandContext(ctx, p.program)
	cmd.Stdin = bytes.NewReader(p.config)
	cmd.Env = append(os.Environ(), "CNI_COMMAND="+command, "CNI_CONTAINERID="+pod.uid, "CNI_IFNAME=eth0",
		"CNI_PATH="+filepath.Dir(p.program), fmt.Sprintf("CNI_NETNS=/proc/%d/fd/%d", os.Getpid(), pod.netns),
		fmt.Sprintf("CNI_ARGS=IgnoreUnknown=1;K8S_POD_NAMESPACE=%s;K8S_POD_NAME=%s;K8S_POD_UID=%s", pod.namespace, pod.name, pod.uid))

	err := inNamespace(p.node, func() error { return sequence(cmd) })
	if state := cmd.ProcessState; state != nil {
		p.cpu.Add(int64(state.UserTime() + state.SystemTime()))
	}
	return err
}
