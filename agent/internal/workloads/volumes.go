package workloads

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"sync"
	"time"

	"google.golang.org/grpc/status"

	"causeway/identity/spiffe/svid"
	"causeway/internal/atomicfile"
	"causeway/internal/problem"
	"causeway/internal/wait"
)

// publishTimeout is well below the kubelet's two minutes, so that the pod's
// Event has our error.
const publishTimeout = 30 * time.Second

// volumeRecord is what a restarted agent needs to serve a volume again. It is not
// stored in the volume, because a pod could forge it in another driver's.
type volumeRecord struct {
	Dir string   `json:"dir"`
	Pod svid.Pod `json:"pod"`
	// Device identifies the tmpfs.
	Device uint64 `json:"device"`
	// Group is the pod's fsGroup, or nil. It is fixed when the volume is mounted.
	Group *int `json:"group,omitempty"`
}

// volume is a tmpfs that only one pod has mounted. Whoever can open its socket
// is that pod, so neither PIDs nor IPs are involved.
type volume struct {
	volumeRecord
	pod *pod
	// root keeps writes on the tmpfs even if somebody unmounts it.
	root *os.Root
	// stop ends the volume's tasks and waits for them.
	stop func()
}

// volumes holds a node's published volumes.
type volumes struct {
	s *Server
	// ctx ends when the agent stops.
	ctx context.Context

	// mu is taken before Server.mu.
	mu    sync.Mutex
	byDir map[string]*volume
}

func hashKey(parts ...any) string {
	sum := sha256.Sum256(fmt.Appendf(nil, "%q", parts))
	return fmt.Sprintf("%x", sum[:16])
}

func (vs *volumes) recordFile(dir string) string {
	return filepath.Join(vs.s.cfg.CSI.RecordDir, hashKey(dir))
}

// restoreVolumes finds the volumes that are still mounted. It must precede
// restoreCredentials, which deletes the SVIDs of unknown pods.
func (s *Server) restoreVolumes(ctx context.Context) *volumes {
	vs := &volumes{s: s, ctx: ctx, byDir: map[string]*volume{}}
	if s.cfg.CSI.Driver == "" {
		return vs
	}
	files, err := os.ReadDir(s.cfg.CSI.RecordDir)
	warn(s.cfg.Log, err)
	for _, f := range files {
		file := filepath.Join(s.cfg.CSI.RecordDir, f.Name())
		v := &volume{stop: func() {}}
		if err = load(file, &v.volumeRecord); err == nil {
			v.root, err = reopenTmpfs(v.Dir, v.Device)
		}
		if err != nil {
			s.cfg.Log.Info("forgetting a volume that is no longer mounted", "dir", v.Dir, "reason", err)
			warn(s.cfg.Log, os.Remove(file))
			continue
		}
		v.pod, vs.byDir[v.Dir] = s.callers.hold(ctx, v.Pod), v
	}
	return vs
}

// run serves the restored volumes and the kubelet. The volumes stay mounted when
// the agent stops.
func (vs *volumes) run() {
	for _, v := range vs.byDir {
		vs.start(v, nil)
	}
	vs.serveKubelet()
	for _, v := range vs.byDir {
		v.stop()
		v.root.Close()
	}
}

// start serves a volume's socket and keeps its files current.
func (vs *volumes) start(v *volume, written volumeFiles) {
	ctx, cancel := context.WithCancel(vs.ctx)
	var tasks sync.WaitGroup
	v.stop = func() { cancel(); tasks.Wait() }
	if err := labelLikeFiles(v.root); err != nil { // Bottlerocket forbids it, and does not need it.
		vs.s.cfg.Log.Info("cannot set a volume's SELinux label, which its socket may need", "dir", v.Dir, "error", err)
	}
	// Listen before returning, so that a new pod finds the socket.
	l, err := listenInVolume(v.root)
	tasks.Go(func() {
		source := "socket " + v.Dir
		defer vs.s.problems.clear(source)
		for {
			if err == nil {
				vs.s.problems.clear(source)
				err = vs.s.serveSocket(ctx, l, func(*net.UnixConn) *pod { return v.pod })
			}
			if ctx.Err() != nil {
				return
			}
			vs.s.problems.set(source, problem.New(problem.WorkloadIdentity,
				"cannot serve the socket in the volume of pod %s/%s: %v", v.Pod.Namespace, v.Pod.Name, err).
				About(problem.Pod, v.Pod.Namespace+"/"+v.Pod.Name))
			wait.Sleep(ctx, listenRetry)
			l, err = listenInVolume(v.root)
		}
	})
	tasks.Go(func() { vs.s.keepFiles(ctx, v, written) })
}

// publish mounts a volume once its pod has an SVID. It is idempotent.
func (vs *volumes) publish(ctx context.Context, dir string, subject svid.Pod, group *int) error {
	p := vs.s.callers.hold(vs.ctx, subject)
	defer vs.s.callers.release(p)
	vs.mu.Lock()
	published := vs.byDir[dir] != nil
	vs.mu.Unlock()
	if published { // A restarted kubelet asks again, maybe during an outage.
		return nil
	}
	files, err := vs.s.certs.awaitFiles(ctx, p)
	if err != nil {
		return err
	}
	vs.mu.Lock()
	defer vs.mu.Unlock()
	if vs.byDir[dir] != nil || ctx.Err() != nil { // The kubelet may have given up and unpublished.
		return ctx.Err()
	}
	v := &volume{Dir: dir, Pod: subject, Group: group}
	if v.root, v.Device, err = mountTmpfs(dir); err != nil {
		return errors.Join(err, removeMount(dir))
	}
	if err = errors.Join(files.write(v.root, group), vs.record(v)); err != nil {
		v.root.Close()
		warn(vs.s.cfg.Log, os.Remove(vs.recordFile(dir)))
		return errors.Join(err, removeMount(dir))
	}
	v.pod, vs.byDir[dir] = vs.s.callers.hold(vs.ctx, subject), v
	vs.start(v, files)
	return nil
}

func (vs *volumes) record(v *volume) error {
	data, err := json.Marshal(v.volumeRecord)
	return errors.Join(err, os.MkdirAll(vs.s.cfg.CSI.RecordDir, 0o700),
		atomicfile.Write(vs.recordFile(v.Dir), data, 0o600))
}

// unpublish removes a volume, also one that this agent does not know.
func (vs *volumes) unpublish(dir string) error {
	vs.mu.Lock()
	defer vs.mu.Unlock()
	if v := vs.byDir[dir]; v != nil {
		v.stop()
		// Another mount namespace may have a copy of the mount that outlives ours.
		warn(vs.s.cfg.Log, removeVersions(v.root))
		v.root.Close()
		vs.s.callers.release(v.pod)
		delete(vs.byDir, dir)
	}
	if err := os.Remove(vs.recordFile(dir)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return removeMount(dir)
}

// RemoveVolumes empties and unmounts the volumes listed in a [CSIConfig.RecordDir].
// After an uninstall, nothing else would remove their keys.
func RemoveVolumes(recordDir string) error {
	files, err := os.ReadDir(recordDir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	for _, f := range files {
		var r volumeRecord
		if load(filepath.Join(recordDir, f.Name()), &r) != nil {
			continue
		}
		if root, gone := reopenTmpfs(r.Dir, r.Device); gone == nil {
			err = errors.Join(err, removeVersions(root), root.Close(), removeMount(r.Dir))
		}
	}
	return err
}

// awaitFiles waits for a pod's first SVID. Its error is fit for the pod's Events.
func (s *certIssuer) awaitFiles(ctx context.Context, p *pod) (volumeFiles, error) {
	ctx, cancel := context.WithTimeout(ctx, publishTimeout)
	defer cancel()
	for ctx.Err() == nil {
		files, changed, err := s.currentFiles(p)
		if err != nil { // The kubelet retries.
			return nil, errors.New(status.Convert(err).Message())
		}
		if files != nil {
			return files, nil
		}
		wait.SleepOrWake(ctx, publishTimeout, changed)
	}
	return nil, errors.New("no SVID was issued in time; see clustermesh status on this pod's node")
}
