package workloads

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/spiffe/go-spiffe/v2/proto/spiffe/workload"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"causeway/identity/pki"
	"causeway/internal/wait"
)

// A volume's files. The first three have the names in spiffe-helper's examples.
const (
	certFile       = "svid.pem"
	keyFile        = "svid_key.pem"
	bundleFile     = "svid_bundle.pem"
	allBundlesFile = "all_bundles.pem"
	bundlesDir     = "bundles"
)

// As in a Secret's volume, each file is a symlink through dataLink, which points
// to the current version's directory.
const (
	dataLink      = "..data"
	versionPrefix = "..version-"
)

// volumeFiles holds file contents by path.
type volumeFiles map[string][]byte

// currentFiles returns a pod's files, or nil if it has no SVID yet, and a channel
// that is closed when they may have changed.
func (s *certIssuer) currentFiles(p *pod) (volumeFiles, <-chan struct{}, error) {
	s.mu.Lock()
	response, _, err := s.svidResponse(p)
	changed := s.mu.changed
	s.mu.Unlock()
	if err != nil || response == nil {
		return nil, changed, err
	}
	files, err := filesOf(response.(*workload.X509SVIDResponse))
	return files, changed, err
}

func filesOf(r *workload.X509SVIDResponse) (_ volumeFiles, err error) {
	encode := func(der []byte) []byte {
		certs, failure := x509.ParseCertificates(der)
		err = errors.Join(err, failure)
		return pki.EncodeCerts(certs)
	}
	own := r.Svids[0]
	domain, _, _ := strings.Cut(strings.TrimPrefix(own.SpiffeId, "spiffe://"), "/")
	files := volumeFiles{
		certFile: encode(own.X509Svid), bundleFile: encode(own.Bundle),
		keyFile: pki.EncodePEM("PRIVATE KEY", own.X509SvidKey),
	}
	files[bundlesDir+"/"+domain+".pem"] = files[bundleFile]
	all := slices.Clone(files[bundleFile])
	for _, id := range slices.Sorted(maps.Keys(r.FederatedBundles)) {
		roots := encode(r.FederatedBundles[id])
		all = append(all, roots...)
		// A trust domain can be longer than a file name.
		if name := strings.TrimPrefix(id, "spiffe://") + ".pem"; len(name) <= 255 {
			files[bundlesDir+"/"+name] = roots
		}
	}
	files[allBundlesFile] = all
	return files, err
}

// keepFiles rewrites a volume's files whenever they change. They stay during an
// outage, and are deleted if the pod is no longer entitled to an SVID.
func (s *Server) keepFiles(ctx context.Context, v *volume, written volumeFiles) {
	source := "files " + v.Dir
	defer s.problems.clear(source)
	for ctx.Err() == nil {
		files, changed, err := s.certs.currentFiles(v.pod)
		switch {
		case status.Code(err) == codes.PermissionDenied:
			written, err = nil, removeVersions(v.root)
		case status.Code(err) == codes.Unavailable: // Problems reports the cause.
			err = nil
		case err == nil && files != nil && !maps.EqualFunc(files, written, bytes.Equal):
			if err = files.write(v.root, v.Group); err == nil {
				written = files
			}
		}
		pause := time.Hour
		problem := ""
		if err != nil {
			pause = listenRetry
			problem = fmt.Sprintf("cannot update the files in the volume of pod %s/%s: %v",
				v.Pod.Namespace, v.Pod.Name, err)
		}
		s.problems.setDetail(source, problem)
		wait.SleepOrWake(ctx, pause, changed)
	}
}

// write replaces all files at once. Any user may read them, because containers
// of a pod run as different users, and only that pod has the volume. With a group,
// which all containers have, the key is limited to it, as PostgreSQL requires.
func (files volumeFiles) write(root *os.Root, group *int) error {
	version := versionPrefix + rand.Text()
	const next = dataLink + "_tmp"
	err := errors.Join(files.writeVersion(root, version, group), root.RemoveAll(next), root.Symlink(version, next))
	previous, _ := root.Readlink(dataLink) // A new volume has none.
	if err == nil {
		err = root.Rename(next, dataLink)
	}
	if err != nil {
		return errors.Join(err, root.RemoveAll(version))
	}
	for _, name := range []string{certFile, keyFile, bundleFile, allBundlesFile, bundlesDir} {
		err = errors.Join(err, ensureLink(root, path.Join(dataLink, name), name))
	}
	// A reader may just have resolved the link to the previous version.
	return errors.Join(err, removeVersions(root, version, previous))
}

// writeVersion sets each mode explicitly, because of the umask.
func (files volumeFiles) writeVersion(root *os.Root, version string, group *int) (err error) {
	for _, dir := range []string{version, path.Join(version, bundlesDir)} {
		err = errors.Join(err, root.Mkdir(dir, 0o755), root.Chmod(dir, 0o755))
	}
	for name, content := range files {
		file := path.Join(version, name)
		mode := fs.FileMode(0o644)
		err = errors.Join(err, root.WriteFile(file, content, 0o600))
		if name == keyFile && group != nil {
			mode, err = 0o640, errors.Join(err, root.Chown(file, -1, *group))
		}
		err = errors.Join(err, root.Chmod(file, mode))
	}
	return err
}

func ensureLink(root *os.Root, target, name string) error {
	if err := root.Symlink(target, name); !errors.Is(err, fs.ErrExist) {
		return err
	}
	return nil
}

func removeVersions(root *os.Root, keep ...string) error {
	entries, err := fs.ReadDir(root.FS(), ".")
	for _, e := range entries {
		if strings.HasPrefix(e.Name(), versionPrefix) && !slices.Contains(keep, e.Name()) {
			err = errors.Join(err, root.RemoveAll(e.Name()))
		}
	}
	return err
}
