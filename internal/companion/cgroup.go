package companion

import (
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// sharedParent is the name of a cgroup that contains only companions' cgroups.
const sharedParent = "causeway"

// DefaultMemory returns a quarter of the node's memory, and at least 1 GiB. By
// default the kernel limits all TCP buffers to under a tenth (tcp_mem), which
// thus fits beside a full heap: clients that stop reading cause no OOM kill.
func DefaultMemory() int64 {
	var info unix.Sysinfo_t
	_ = unix.Sysinfo(&info) // It fails only for a bad pointer.
	// Rounding hides the small changes that would replace a proxy.
	return max(int64(info.Totalram)*int64(info.Unit)/4&^(64<<20-1), 1<<30)
}

// DefaultCPUWeight returns a third of the weight of all pods, given the cgroup2
// mount. That is up to a quarter of a saturated node.
func DefaultCPUWeight(root string) int {
	c := cgroup(root)
	pods := int(max(c.number("kubepods.slice/cpu.weight"), c.number("kubepods/cpu.weight")))
	if pods == 0 {
		pods = 39 * runtime.NumCPU() // what the kubelet makes of 1,024 shares per CPU
	}
	return min(max(pods/3, 100), 10000)
}

// cgroup is a cgroup v2 directory, or empty for none. Its writes may fail, so
// what is in effect is read back.
type cgroup string

func (c cgroup) parent() cgroup {
	if c == "" {
		return ""
	}
	return cgroup(filepath.Dir(filepath.Clean(string(c))))
}

// create creates c, and enables the controllers that its parent has.
func (c cgroup) create() {
	if os.MkdirAll(string(c), 0o755) != nil {
		return
	}
	// With processes of its own, the parent would become a thread root, and c
	// unusable. That does not apply to the root, which has no type.
	if p := c.parent(); p.read("cgroup.type") == "" || p.read("cgroup.procs") == "" {
		for _, controller := range c.missing() {
			p.write("cgroup.subtree_control", "+"+controller)
		}
	}
}

// setWeight includes the shared parent, because weights count among siblings.
func (c cgroup) setWeight(weight int) {
	if weight == 0 {
		return
	}
	c.write("cpu.weight", weight)
	if filepath.Base(string(c.parent())) == sharedParent {
		c.parent().write("cpu.weight", weight)
	}
}

func (c cgroup) missing() []string {
	enabled := strings.Fields(c.read("cgroup.controllers"))
	return slices.DeleteFunc([]string{"cpu", "memory"}, func(name string) bool { return slices.Contains(enabled, name) })
}

func (c cgroup) oomKills() (n uint64) {
	_, rest, _ := strings.Cut(c.read("memory.events"), "\noom_kill ")
	_, _ = fmt.Sscan(rest, &n)
	return n
}

// number returns 0 for a missing file, and for "max".
func (c cgroup) number(file string) int64 {
	n, _ := strconv.ParseInt(c.read(file), 10, 64)
	return n
}

func (c cgroup) read(file string) string {
	if c == "" {
		return ""
	}
	text, _ := os.ReadFile(filepath.Join(string(c), file))
	return strings.TrimSpace(string(text))
}

func (c cgroup) write(file string, value any) {
	if c == "" {
		return
	}
	if f, err := os.OpenFile(filepath.Join(string(c), file), os.O_WRONLY, 0); err == nil {
		fmt.Fprint(f, value)
		f.Close()
	}
}
