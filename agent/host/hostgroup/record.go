// Package hostgroup joins Linux hosts to a mesh, and removes them.
//
// A group is an ordinary cluster without Kubernetes. Its first host runs the
// embedded etcd, and connects with a peering token. Further hosts enter with a
// join token. This package only writes the configuration that an administrator
// otherwise would, starts the services, and records how to undo that. It uses
// the default paths.
//
// This package is not a stable API.
package hostgroup

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"causeway/agent"
	"causeway/clustermesh/ca/nodecreds"
	"causeway/internal/atomicfile"
)

const (
	configDir   = "/etc/causeway"
	configFile  = configDir + "/agent.yaml"
	kvstoreFile = configDir + "/kvstore.env"
	recordFile  = configDir + "/group.json"
	// PKIDir has the group's CA on its first host.
	PKIDir   = configDir + "/pki"
	stateDir = "/var/lib/causeway"
	runDir   = "/run/causeway"
	joinLock = runDir + "/join.lock"

	// lostAndFound belongs to the file system, where a directory is a mount point.
	lostAndFound = "lost+found"

	credentials = nodecreds.Files(stateDir + "/credentials")
)

// phase is how far a join has come.
type phase string

const (
	// An incomplete host can only be cleaned up. One that is leaving is incomplete too.
	incomplete phase = "incomplete"
	// A configured host has its files and its certificate, so its join can resume.
	configured phase = "configured"
	joined     phase = "joined"
)

// record is a host's membership. It is written before any other change, and
// deleted last.
type record struct {
	Group string `json:"group"`
	// GroupID tells groups of the same name apart.
	GroupID string `json:"groupID"`
	Node    string `json:"node"`
	// Server is the first host's address. It is empty on that host.
	Server string `json:"server,omitempty"`
	Phase  phase  `json:"phase"`
	// Files has the earlier content of the files that were written, or nil for new ones.
	Files map[string]*string `json:"files"`
	// Sysctls has the earlier values of those that the agent changes.
	Sysctls map[string]string `json:"sysctls"`
	// Undo has the commands that revert the changes to the host's firewall.
	Undo [][]string `json:"undo,omitempty"`
	// Missing lists the clusters that the last join was to be introduced to, and was not.
	Missing []string `json:"missing,omitempty"`
}

func (r *record) first() bool { return r.Server == "" }

// loadRecord returns nil if this host is in no group.
func loadRecord() (*record, error) {
	data, err := os.ReadFile(recordFile)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	r := &record{Files: map[string]*string{}}
	if err == nil {
		err = json.Unmarshal(data, r)
	}
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", recordFile, err)
	}
	return r, nil
}

func (r *record) enter(p phase) error {
	r.Phase = p
	data, _ := json.MarshalIndent(r, "", "  ") // It has only strings.
	if err := atomicfile.MkdirAll(configDir, 0o755); err != nil {
		return err
	}
	return atomicfile.Write(recordFile, append(data, '\n'), 0o600)
}

// write replaces a file, after recording its content.
func (r *record) write(path, text string, mode fs.FileMode) error {
	if _, saved := r.Files[path]; !saved {
		switch old, err := os.ReadFile(path); {
		case err == nil:
			r.Files[path] = new(string(old))
		case errors.Is(err, fs.ErrNotExist):
			r.Files[path] = nil
		default:
			return err
		}
		if err := r.enter(r.Phase); err != nil {
			return err
		}
	}
	return atomicfile.Write(path, []byte(text), mode)
}

func (r *record) restoreFiles() (err error) {
	for path, old := range r.Files {
		if old == nil {
			err = errors.Join(err, os.RemoveAll(path))
		} else {
			err = errors.Join(err, atomicfile.Write(path, []byte(*old), 0o600))
		}
	}
	return err
}

// readSysctls leaves out forwarding, which the agent records for each boot.
func readSysctls() map[string]string {
	values := map[string]string{}
	for _, pattern := range []string{"ipv6/conf/*/accept_ra", "netfilter/nf_conntrack_tcp_timeout_*"} {
		paths, _ := filepath.Glob("/proc/sys/net/" + pattern) // The patterns are valid.
		for _, path := range paths {
			if value, err := os.ReadFile(path); err == nil {
				values[path] = string(value)
			}
		}
	}
	return values
}

// restoreSysctls reports whether it has restored forwarding, if the record has it. A bridge means
// that containers or VMs may have come to depend on that.
func (r *record) restoreSysctls() (restored bool, err error) {
	bridges, _ := filepath.Glob("/sys/class/net/*/bridge") // The pattern is valid.
	kept := func(path string) bool {
		now, _ := os.ReadFile(path)
		return len(bridges) > 0 && strings.Contains(path, "forward") && string(now) != r.Sysctls[path]
	}
	restored = !slices.ContainsFunc(slices.Collect(maps.Keys(r.Sysctls)), kept)

	// In this order, ip_forward comes before what it changes.
	for _, path := range slices.Backward(slices.Sorted(maps.Keys(r.Sysctls))) {
		if now, gone := os.ReadFile(path); gone != nil || string(now) == r.Sysctls[path] {
			continue
		}

		// Redirects and router advertisements depend on forwarding.
		if restored || strings.Contains(path, "/netfilter/") {
			err = errors.Join(err, os.WriteFile(path, []byte(r.Sysctls[path]), 0))
		}
	}
	return restored, err
}

// checkUnused rejects a host that was set up in another way, whose state a
// rollback would delete.
func checkUnused() error {
	if agent.IsRunning() {
		return errors.New("this host already runs an agent that clustermesh join did not set up: " +
			"connect its cluster with clustermesh connect")
	}
	for _, dir := range []string{stateDir, PKIDir} {
		entries, _ := os.ReadDir(dir)
		if slices.ContainsFunc(entries, func(e fs.DirEntry) bool { return e.Name() != lostAndFound }) {
			return fmt.Errorf("%s has the state of another installation: delete it if that is no longer needed", dir)
		}
	}
	return nil
}

// open excludes other commands until unlock is called, and loads the record.
func open() (r *record, unlock func() error, err error) {
	if os.Geteuid() != 0 {
		return nil, nil, errors.New("this command changes the host's network and services: run it as root")
	}
	lock, err := lockFile(joinLock)
	if errors.Is(err, unix.EAGAIN) {
		err = errors.New("another clustermesh join or leave is running on this host")
	}
	if err != nil {
		return nil, nil, err
	}
	if r, err = loadRecord(); err != nil {
		lock.Close()
	}
	return r, func() error { removeLocks(); return lock.Close() }, err
}

// removeLocks cleans up runDir, unless this host is in a group.
func removeLocks() {
	if _, err := os.Stat(recordFile); !errors.Is(err, fs.ErrNotExist) {
		return
	}
	for _, path := range []string{lockOf(agentService), lockOf(kvstoreService), joinLock, runDir} {
		_ = os.Remove(path) // The directory may have a test-bed or another agent's socket.
	}
}

// lockFile takes a POSIX lock, whose holder other processes can look up.
func lockFile(path string) (*os.File, error) {
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return nil, err
	}
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, err
	}
	if err := unix.FcntlFlock(f.Fd(), unix.F_SETLK, &unix.Flock_t{Type: unix.F_WRLCK}); err != nil {
		f.Close()
		return nil, err
	}
	return f, nil
}
