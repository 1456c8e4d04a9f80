package cni

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"causeway/identity"
	"causeway/internal/atomicfile"
	"causeway/internal/validate"
)

// The directories in which Podman and containerd look by default.
const (
	DefaultConfDir = "/etc/cni/net.d"
	DefaultBinDir  = "/opt/cni/bin"
)

// Network is a CNI network for the containers of a host without Kubernetes.
type Network struct {
	Name, Namespace string
	Labels          map[string]string
	// Socket is the agent's.
	Socket string
}

// networkFile sorts late, because some runtimes use only the first network.
func networkFile(dir, name string) string { return filepath.Join(dir, "90-causeway-"+name+".conflist") }

// Check validates n.
func (n Network) Check() error {
	if n.Name == "podman" || n.Name == "host" || n.Name == "none" || n.Name == "bridge" || n.Name == "default" || n.Name == "private" {
		return fmt.Errorf("runtimes reserve the network name %q: choose another", n.Name)
	}
	labels := identity.Labels{identity.NamespaceLabel: "default"}
	maps.Copy(labels, n.Labels)
	return errors.Join(validate.Name("network", n.Name), validate.Name("namespace", n.Namespace), identity.CheckLabels(labels))
}

// Install links the plugin to program unless it exists, and writes or replaces the
// network's file, which it returns.
func (n Network) Install(program, confDir, binDir string) (file string, err error) {
	file = networkFile(confDir, n.Name)
	others, _ := filepath.Glob(filepath.Join(confDir, "*.conf*"))
	for _, other := range others {
		var conf struct{ Name string }
		if data, _ := os.ReadFile(other); other != file && json.Unmarshal(data, &conf) == nil && conf.Name == n.Name {
			return "", fmt.Errorf("%s already defines the network %s: choose another name", other, n.Name)
		}
	}
	var args conventionalArgs
	for _, key := range slices.Sorted(maps.Keys(n.Labels)) {
		args.CNI.Labels = append(args.CNI.Labels, label{key, n.Labels[key]})
	}
	data, err := json.MarshalIndent(map[string]any{
		// Podman 3 supports no later version. Runtimes that know 1.1.0 read the list.
		"cniVersion": "0.4.0", "cniVersions": []string{"0.4.0", "1.0.0", "1.1.0"}, "name": n.Name,
		"plugins": []any{map[string]any{
			"type": Name, "socket": n.Socket, "namespace": n.Namespace, "args": args,
			"capabilities": map[string]bool{portMappings: true},
		}},
	}, "", "  ")
	if err := errors.Join(err, os.MkdirAll(confDir, 0o755), os.MkdirAll(binDir, 0o755)); err != nil {
		return "", err
	}
	plugin := filepath.Join(binDir, Name)
	if _, err := os.Stat(plugin); errors.Is(err, fs.ErrNotExist) {
		_ = os.Remove(plugin) // It may be a dangling link.
		if err := os.Symlink(program, plugin); err != nil {
			return "", err
		}
	}
	return file, atomicfile.Write(file, append(data, '\n'), 0o644)
}

// RemoveNetworks removes what Install has put in the default directories.
func RemoveNetworks() error {
	files, err := filepath.Glob(networkFile(DefaultConfDir, "*"))
	for _, file := range files {
		err = errors.Join(err, os.Remove(file), os.RemoveAll(filepath.Join(DefaultBinDir, Name)))
	}
	return err
}
