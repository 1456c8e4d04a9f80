package workloads

import (
	"os"

	"golang.org/x/sys/unix"
)

const selinuxAttribute = "security.selinux"

// labelLikeFiles gives a volume's root the SELinux label of its files, so that a
// new socket inherits it. The kubelet does not relabel read-only volumes, and
// container-selinux labels all that the agent creates on a tmpfs except sockets.
// Unlike a fixed label, a copied one is valid under any policy.
func labelLikeFiles(root *os.Root) error {
	label := labelOf(root, dataLink)
	if label == "" || label == labelOf(root, ".") {
		return nil
	}
	dir, err := root.Open(".")
	if err != nil {
		return err
	}
	defer dir.Close()
	return unix.Fsetxattr(int(dir.Fd()), selinuxAttribute, []byte(label), 0)
}

// labelOf returns "" for a missing file, and without SELinux.
func labelOf(root *os.Root, name string) string {
	file, err := root.Open(name)
	if err != nil {
		return ""
	}
	defer file.Close()
	label := make([]byte, 4096)
	n, err := unix.Fgetxattr(int(file.Fd()), selinuxAttribute, label)
	if err != nil {
		return ""
	}
	return string(label[:n])
}
