// Package nodefiles writes and removes an installation's files on a node: the
// agent's certificate, the CNI plugin and the CNI configuration. It runs in the
// agents' pods, and does not use the API server.
package nodefiles

import (
	"bytes"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"causeway/identity/pki"
	"causeway/internal/atomicfile"
	"causeway/k8s/install/internal/naming"
)

const (
	// PluginName is the CNI plugin's binary name and its type in a network
	// configuration.
	PluginName = "causeway-cni"
	// LoopbackName is the plugin that containerd runs for every pod.
	LoopbackName = "loopback"
	// configName is the network configuration's file name. Runtimes use the
	// first file in lexical order.
	configName = "05-causeway.conflist"
	// lastConfigName replaces configName after an uninstall if the node has no
	// other network, so that any later network takes precedence.
	lastConfigName = "zz-causeway.conflist"
	// configVersion is the configuration's CNI version, which all current
	// runtimes support.
	configVersion = "1.0.0"
)

// Files describes the files that an installation places on a node.
type Files struct {
	// Mode is naming.ModeCNI or naming.ModeChained.
	Mode string
	// Authority is the directory that contains ca.crt and ca.key. PKI is the
	// directory for the agent's certificate.
	Authority, PKI string
	// NodeCredentials replaces Authority: the agent gets its own certificate, and a
	// shared one is deleted.
	NodeCredentials bool
	// BinDir and ConfDir are the container runtime's CNI plugin and configuration
	// directories.
	BinDir, ConfDir string
	// Program is the binary to install as the plugin. It must act as one when
	// invoked under the plugin's name.
	Program string
	// Stage leaves a plugin that is not in the chain yet to [JoinChain], so that an
	// agent that does not work stops no pods. It applies to naming.ModeChained.
	Stage bool
}

// Prepare installs the agent's certificate, the CNI plugin and finally the
// CNI configuration, which marks the node's network as ready. It writes each
// file atomically and is idempotent. Alongside Cilium there is no plugin to install.
func Prepare(f Files, now time.Time) error {
	if err := f.prepareCertificate(now); err != nil {
		return err
	}
	if f.alongsideCilium() {
		return remove(f.configFiles()...)
	}
	config, err := f.config()
	if err != nil {
		return err
	}
	if f.Stage && f.Mode == naming.ModeChained && !InChain(f.ConfDir) {
		return f.stage()
	}
	if err := f.installLoopback(); err != nil {
		return fmt.Errorf("prepare node: the CNI plugin %s: %w", LoopbackName, err)
	}
	if err := installProgram(f.Program, filepath.Join(f.BinDir, PluginName)); err != nil {
		return fmt.Errorf("prepare node: the CNI plugin: %w", err)
	}
	name := filepath.Join(f.ConfDir, configName)
	// Skip needless writes, which would trigger the directory's watchers.
	if has, err := os.ReadFile(name); err != nil || !bytes.Equal(has, config) {
		if err := writeAtomically(name, bytes.NewReader(config), 0o644); err != nil {
			return fmt.Errorf("prepare node: the CNI configuration: %w", err)
		}
	}
	return remove(filepath.Join(f.ConfDir, lastConfigName), filepath.Join(f.ConfDir, stagedName))
}

// installLoopback provides the loopback plugin if the node has none. It recognizes
// its earlier copy by Causeway's plugin, so it must run before that is replaced.
//
// It is a copy, because a link would break when the plugin is removed or rolled
// back. Nothing removes it: the installer of a later network may rely on it.
func (f Files) installLoopback() error {
	if f.Mode != naming.ModeCNI {
		return nil
	}
	name := filepath.Join(f.BinDir, LoopbackName)

	// The target of the node's symlink may be invisible in this container.
	_, err := os.Lstat(name)
	if err == nil && !sameContent(name, filepath.Join(f.BinDir, PluginName)) {
		return nil
	}
	return installProgram(f.Program, name)
}

// configFiles returns Causeway's files in the configuration directory. The staged
// mark is first, so that a running agent cannot join after they are removed.
func (f Files) configFiles() []string {
	return []string{
		filepath.Join(f.ConfDir, stagedName), filepath.Join(f.ConfDir, configName),
		filepath.Join(f.ConfDir, lastConfigName),
	}
}

func (f Files) prepareCertificate(now time.Time) error {
	base := filepath.Join(f.PKI, pki.FileAgent)
	if f.NodeCredentials {
		err := pki.RemoveAgent(f.PKI)
		if left, _ := filepath.Glob(base + ".*"); errors.Is(err, syscall.EROFS) && len(left) == 0 {
			return nil
		}
		return err
	}
	authority, err := readAuthority(f.Authority)
	if err != nil {
		return err
	}
	err = pki.EnsureAgent(f.PKI, authority, now)
	if errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) || errors.Is(err, syscall.EROFS) {
		// The renewal can wait. The agent reports the disk and the expiry.
		old, failed := tls.LoadX509KeyPair(base+".crt", base+".key")
		if failed == nil && pki.ValidAt(old.Leaf, now) && old.Leaf.CheckSignatureFrom(authority.Cert) == nil {
			return nil
		}
	}
	return err
}

// Undo removes the CNI configuration and then the plugin, but keeps the
// agent's state. In chained mode, the primary plugin's configuration takes
// effect again, and a binary that was in the chain is kept: see [RemovePlugin].
func Undo(f Files) error {
	names := f.configFiles()
	if f.Mode != naming.ModeChained || f.neverJoined() {
		names = append(names, filepath.Join(f.BinDir, PluginName))
	}
	if err := remove(names...); err != nil || f.Mode != naming.ModeChained {
		return err
	}
	return f.removeFromOtherConfigs()
}

// GiveBack hands a naming.ModeCNI node over to another CNI plugin and reports
// whether one is configured. If none is, Causeway's configuration is kept at the
// lowest priority. Without any configuration, the runtime could not stop running
// pods, and the node would be drained as NotReady. The plugin binary is kept for
// those pods.
func GiveBack(f Files) (given bool, err error) {
	first := filepath.Join(f.ConfDir, configName)
	last := filepath.Join(f.ConfDir, lastConfigName)
	others, err := f.networks()
	if err != nil {
		return false, err
	}
	if len(others) > 0 {
		return true, errors.Join(remove(f.configFiles()...), f.removeFromOtherConfigs())
	}
	if err := atomicfile.Rename(first, last); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return false, fmt.Errorf("undo node: %w", err)
	}
	return false, nil
}

// remove deletes files, ignoring missing ones.
func remove(names ...string) error {
	for _, name := range names {
		if _, err := os.Lstat(name); errors.Is(err, fs.ErrNotExist) {
			continue // Remove would fail on a read-only disk.
		}
		if err := os.Remove(name); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("undo node: %w", err)
		}
	}
	return nil
}

// readAuthority reads the CA from a Secret volume. It does not check file
// modes, which the kubelet controls.
func readAuthority(dir string) (*pki.Authority, error) {
	var read [2][]byte
	for i, name := range []string{naming.AuthorityCert, naming.AuthorityKey} {
		content, err := os.ReadFile(filepath.Join(dir, name))
		if err != nil {
			return nil, fmt.Errorf("prepare node: the cluster's CA: %w: the Secret %s must have %s and %s",
				err, naming.Authority, naming.AuthorityCert, naming.AuthorityKey)
		}
		read[i] = content
	}
	authority, err := pki.ParseAuthority(read[0], read[1])
	if err != nil {
		return nil, fmt.Errorf("prepare node: %s: %w", dir, err)
	}
	return authority, nil
}

// installProgram copies a binary, unless the destination is identical.
func installProgram(from, to string) error {
	if sameContent(from, to) {
		return nil
	}
	f, err := os.Open(from)
	if err != nil {
		return err
	}
	defer f.Close()
	return writeAtomically(to, f, 0o755)
}

func sameContent(a, b string) bool {
	x, err := os.Open(a)
	if err != nil {
		return false
	}
	defer x.Close()
	y, err := os.Open(b)
	if err != nil {
		return false
	}
	defer y.Close()
	left := make([]byte, 1<<20)
	right := make([]byte, 1<<20)
	for {
		n, errX := io.ReadFull(x, left)
		m, errY := io.ReadFull(y, right)
		if !bytes.Equal(left[:n], right[:m]) {
			return false
		}
		if errX != nil || errY != nil {
			return isEOF(errX) && isEOF(errY)
		}
	}
}

func isEOF(err error) bool { return errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) }

// writeAtomically durably replaces a file on the node.
func writeAtomically(name string, content io.Reader, mode fs.FileMode) error {
	return atomicfile.Copy(name, content, mode)
}
