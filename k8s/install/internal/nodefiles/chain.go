package nodefiles

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"causeway/internal/cilium"
	"causeway/k8s/install/internal/naming"
)

const (
	// stagedName marks, in the configuration directory, that the plugin is
	// installed and waits for the agent to put it in the chain. It contains
	// stagedUnused if no pod can have been set up with the binary.
	stagedName   = ".causeway-staged"
	stagedUnused = "unused\n"
)

// ErrNoNetwork means that the primary CNI plugin has not written its configuration.
var ErrNoNetwork = errors.New("there is no CNI configuration")

func exists(path ...string) bool {
	_, err := os.Stat(filepath.Join(path...))
	return !errors.Is(err, fs.ErrNotExist)
}

// InChain reports whether the container runtime calls the plugin.
func InChain(confDir string) bool { return exists(confDir, configName) }

// stage installs the plugin, and leaves the configuration to [JoinChain].
func (f Files) stage() error {
	state := ""
	if !exists(f.BinDir, PluginName) || f.neverJoined() {
		state = stagedUnused
	}
	if err := installProgram(f.Program, filepath.Join(f.BinDir, PluginName)); err != nil {
		return fmt.Errorf("prepare node: the CNI plugin: %w", err)
	}
	if err := writeAtomically(filepath.Join(f.ConfDir, stagedName), strings.NewReader(state), 0o644); err != nil {
		return fmt.Errorf("prepare node: %w", err)
	}
	return remove(filepath.Join(f.ConfDir, lastConfigName))
}

// neverJoined reports whether the plugin is installed, but has not been in a chain.
func (f Files) neverJoined() bool {
	state, _ := os.ReadFile(filepath.Join(f.ConfDir, stagedName))
	return string(state) == stagedUnused && !InChain(f.ConfDir)
}

// JoinChain puts a staged plugin in the chain. It is idempotent, and fails if the
// plugin has been uninstalled.
// The chain follows changes to the original configuration, and keeps plugins that others
// append.
func JoinChain(confDir string) error {
	f := Files{Mode: naming.ModeChained, ConfDir: confDir}
	switch {
	case InChain(confDir):
	case f.alongsideCilium():
		return errors.New("the primary CNI plugin is now Cilium")
	case !exists(confDir, stagedName):
		return errors.New("it is not installed: delete this agent's pod, whose replacement installs it")
	default:
		config, err := f.config()
		if err != nil {
			return err
		}
		if err := writeAtomically(filepath.Join(confDir, configName), bytes.NewReader(config), 0o644); err != nil {
			return fmt.Errorf("the CNI configuration: %w", err)
		}
	}
	return remove(filepath.Join(confDir, stagedName))
}

// IsChained reports whether a node's files are those of chained mode.
func IsChained(confDir string) bool {
	own, err := readNetConfig(filepath.Join(confDir, configName))
	return exists(confDir, stagedName) || (err == nil && slices.IndexFunc(own.plugins, isOurs) > 0)
}

// RemovePlugin deletes the plugin's binary after an uninstall, unless the runtime
// may still call it. containerd deletes a pod with the current configuration.
// CRI-O and Multus use the pod's cached one, and fail without the binary.
func RemovePlugin(f Files, runtime string) (kept bool, err error) {
	if !exists(f.BinDir, PluginName) {
		return false, nil
	}
	files, err := f.otherConfigs()
	if err != nil {
		return true, err
	}
	multus := slices.ContainsFunc(files, func(c *netConfig) bool { return slices.ContainsFunc(c.plugins, isMultus) })
	if runtime != "containerd" || multus || InChain(f.ConfDir) || exists(f.ConfDir, lastConfigName) {
		return true, nil
	}
	return false, remove(filepath.Join(f.BinDir, PluginName))
}

// alongsideCilium reports whether Cilium connects the node's pods.
func (f Files) alongsideCilium() bool {
	found, _ := cilium.InChain(f.ConfDir)
	return found && f.Mode == naming.ModeChained
}
