//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// usage is the resource use of idle components.
type usage struct {
	millicores           float64
	anonymous, rss, maps float64 // MiB
}

// measureIdle sums the resource use of each mesh's components in both clusters.
func measureIdle(ctx context.Context, o options, beds [sides]*bed) ([]figure, error) {
	var total [sides]usage
	err := concurrently(beds, func(b *bed) (err error) {
		total[b.side], err = b.idleUsage(ctx, o.window)
		return err
	})
	if err != nil {
		return nil, err
	}
	return []figure{
		newFigure("idle CPU, millicores", func(s side) float64 { return total[s].millicores }),
		newFigure("idle anonymous memory, MiB", func(s side) float64 { return total[s].anonymous }),
		newFigure("idle RSS, MiB", func(s side) float64 { return total[s].rss }),
		newFigure("idle BPF maps, MiB", func(s side) float64 { return total[s].maps }),
	}, nil
}

func (b *bed) idleUsage(ctx context.Context, window time.Duration) (total usage, err error) {
	if err := pause(ctx, window/2); err != nil { // Let startup work end.
		return total, err
	}
	cgroups, err := b.components(ctx)
	if err != nil {
		return total, err
	}
	before := map[string]float64{}
	for name, cgroup := range cgroups {
		if before[name], err = readField(cgroup+"/cpu.stat", "usage_usec"); err != nil {
			return total, err
		}
	}
	if err := pause(ctx, window); err != nil {
		return total, err
	}
	bpf := mapSizes{}
	for _, name := range slices.Sorted(maps.Keys(cgroups)) {
		after, cpuErr := readField(cgroups[name]+"/cpu.stat", "usage_usec")
		u, err := memoryOf(cgroups[name], bpf)
		if err := errors.Join(cpuErr, err); err != nil {
			return total, err
		}
		u.millicores = (after - before[name]) / 1000 / window.Seconds()
		log.Printf("%v: %s: %.1fm CPU, %.0f MiB anonymous, %.0f MiB RSS", b, name, u.millicores, u.anonymous, u.rss)
		total.millicores += u.millicores
		total.anonymous += u.anonymous
		total.rss += u.rss
	}
	if err := bpf.addPinned(b.dir); err != nil {
		return total, err
	}
	for _, size := range bpf {
		total.maps += size / (1 << 20)
	}
	return total, nil
}

// components returns the cgroups of everything on the nodes, by name, except for
// the kubelets, the container runtime, CoreDNS and the benchmark's pods.
func (b *bed) components(ctx context.Context) (map[string]string, error) {
	state, err := b.state()
	if err != nil {
		return nil, err
	}
	cgroups := map[string]string{}
	add := func(name, parent string) error {
		children, err := os.ReadDir(parent)
		for _, c := range children {
			if c.IsDir() && !slices.Contains([]string{"pods", "kubelet", ".shims", "coredns"}, c.Name()) {
				cgroups[name+"/"+c.Name()] = filepath.Join(parent, c.Name())
			}
		}
		return err
	}
	for _, node := range b.nodes() {
		// Causeway's companion processes are outside its pods.
		dir := filepath.Join(state.CgroupRoot, node)
		if err := add(node, dir); err != nil {
			return nil, err
		}
		cluster, name, _ := strings.Cut(node, "/")
		pods, err := output(b.kubectl(ctx, meshScope(cluster), "get", "pods", "--all-namespaces",
			"--field-selector=status.phase=Running,spec.nodeName="+name+",metadata.namespace!="+meshScenario.namespace(),
			"-o", "jsonpath={range .items[*]}{.metadata.name}/{.metadata.uid} {end}"))
		if err != nil {
			return nil, err
		}
		for pod := range strings.FieldsSeq(pods) {
			name, uid, _ := strings.Cut(pod, "/")
			if err := add(node+"/"+name, filepath.Join(dir, "pods", "pod"+uid)); err != nil {
				return nil, err
			}
		}
	}
	return cgroups, nil
}

// memoryOf sums the processes below a cgroup, which may lack the memory controller.
// It adds their BPF maps to bpf.
func memoryOf(cgroup string, bpf mapSizes) (u usage, err error) {
	err = filepath.WalkDir(cgroup, func(file string, entry fs.DirEntry, err error) error {
		if err != nil || entry.Name() != "cgroup.procs" {
			return err
		}
		pids, err := os.ReadFile(file)
		for pid := range strings.FieldsSeq(string(pids)) {
			// A process that has just exited counts as 0.
			anonymous, _ := readField("/proc/"+pid+"/status", "RssAnon:")
			rss, _ := readField("/proc/"+pid+"/status", "VmRSS:")
			u.anonymous = u.anonymous + anonymous/1024
			u.rss = u.rss + rss/1024
			files, _ := filepath.Glob("/proc/" + pid + "/fdinfo/*")
			for _, fdinfo := range files {
				bpf.add(fdinfo)
			}
		}
		return err
	})
	return u, err
}

// mapSizes has the bytes of BPF maps, by ID.
type mapSizes map[int]float64

// add ignores a file descriptor that is closed or not a map.
func (m mapSizes) add(fdinfo string) {
	id, idErr := readField(fdinfo, "map_id:")
	if size, err := readField(fdinfo, "memlock:"); err == nil && idErr == nil {
		m[int(id)] = size
	}
}

// addPinned adds the maps in the BPF file systems below a directory. An agent need
// not keep them open.
func (m mapSizes) addPinned(dir string) error {
	mounts, err := os.ReadFile("/proc/self/mounts")
	for line := range strings.Lines(string(mounts)) {
		mount := strings.Fields(line)
		if mount[2] != "bpf" || !strings.HasPrefix(mount[1], dir+"/") {
			continue
		}
		err = errors.Join(err, filepath.WalkDir(mount[1], func(pin string, _ fs.DirEntry, err error) error {
			if fd, ok := openPin(pin); ok {
				defer unix.Close(fd)
				m.add(fmt.Sprint("/proc/self/fdinfo/", fd))
			}
			return err
		}))
	}
	return err
}

// openPin opens a pinned BPF object read-only. It fails for directories and links.
func openPin(pin string) (fd int, ok bool) {
	attr := struct {
		path      *byte
		fd, flags uint32
	}{path: unsafe.StringData(pin + "\x00"), flags: unix.BPF_F_RDONLY}
	n, _, errno := unix.Syscall(unix.SYS_BPF, unix.BPF_OBJ_GET, uintptr(unsafe.Pointer(&attr)), unsafe.Sizeof(attr))
	return int(n), errno == 0
}

// readField returns the number that follows a key in a file of the kernel.
func readField(file, key string) (float64, error) {
	text, err := os.ReadFile(file)
	if err != nil {
		return 0, err
	}
	fields := strings.Fields(string(text))
	if i := slices.Index(fields, key); i >= 0 && i+1 < len(fields) {
		return strconv.ParseFloat(fields[i+1], 64)
	}
	return 0, fmt.Errorf("%s has no %s", file, key)
}
