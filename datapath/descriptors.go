package datapath

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// visitSockets calls visit with the cookie and a duplicate descriptor of each
// of a process's sockets, and closes the descriptor afterwards. If inodes is
// not nil, it visits only those sockets. It ignores sockets that are closed
// meanwhile, and a process that has exited.
func visitSockets(process int, inodes map[uint64]bool, visit func(fd int, cookie uint64)) error {
	dir := fmt.Sprintf("/proc/%d/fd/", process)
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil
	}

	pidfd, err := unix.PidfdOpen(process, 0)
	if errors.Is(err, unix.ESRCH) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("opening process %d: %w", process, err)
	}
	defer unix.Close(pidfd)
	for _, e := range entries {
		number, err := strconv.Atoi(e.Name())
		inode, isSocket := socketInode(dir + e.Name())
		if err != nil || !isSocket || (inodes != nil && !inodes[inode]) {
			continue
		}
		fd, err := unix.PidfdGetfd(pidfd, number, 0)
		if errors.Is(err, unix.EBADF) || errors.Is(err, unix.ESRCH) {
			continue
		}
		if err != nil {
			return fmt.Errorf("copying a descriptor of process %d: %w", process, err)
		}
		if cookie, err := unix.GetsockoptUint64(fd, unix.SOL_SOCKET, unix.SO_COOKIE); err == nil {
			visit(fd, cookie)
		}
		unix.Close(fd)
	}
	return nil
}

// socketInode parses the inode from a /proc descriptor link such as
// "socket:[4711]". It returns false for other files.
func socketInode(descriptor string) (uint64, bool) {
	file, err := os.Readlink(descriptor)
	if err != nil {
		return 0, false
	}
	number, isSocket := strings.CutPrefix(file, "socket:[")
	inode, err := strconv.ParseUint(strings.TrimSuffix(number, "]"), 10, 64)
	return inode, isSocket && err == nil
}

// processesIn lists the processes of a cgroup and its descendants.
func processesIn(cgroup string) (all []int, err error) {
	err = filepath.WalkDir(cgroup, func(path string, d fs.DirEntry, err error) error {
		if err != nil || !d.IsDir() {
			return nil // The cgroup may just have been removed.
		}
		members, err := os.ReadFile(filepath.Join(path, "cgroup.procs"))
		if err != nil {
			return nil // It was removed, or is a threaded cgroup, which lists no processes.
		}
		for member := range strings.FieldsSeq(string(members)) {
			if process, err := strconv.Atoi(member); err == nil && process != 0 {
				all = append(all, process)
			}
		}
		return nil
	})
	return all, err
}
