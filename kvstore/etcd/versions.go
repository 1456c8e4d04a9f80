package etcd

import (
	"errors"
	"fmt"
	"regexp"
	"strconv"
)

// ErrUnsafe means that the etcd version cannot restrict peers to their
// permitted keys, or lacks features needed to manage users.
var ErrUnsafe = errors.New("unsupported etcd version")

// minSafeVersions maps a minor version of etcd 3 to its first safe patch
// release. Earlier ones let any user read and write all keys through nested
// transactions (CVE-2026-33343). Later minor versions are safe from their first
// release. Versions before 3.5 are unsupported, because they do not report
// whether authentication is enabled.
var minSafeVersions = map[int]int{5: 28, 6: 9}

const goodVersions = "3.5.28, 3.6.9, 3.7.0 or later"

// etcdVersion matches the version that etcd reports. A vendor suffix such as "-k3s1"
// or "+dfsg" is ignored, and a prerelease counts as older than its release.
var (
	etcdVersion = regexp.MustCompile(`^v?(\d{1,4})\.(\d{1,4})\.(\d{1,4})([-+.~].*)?$`)
	preview     = regexp.MustCompile(`^[-.~](alpha|beta|rc|pre|dev)`)
)

// checkVersion returns ErrUnsafe, with a remedy, unless the version is supported.
func checkVersion(version string) error {
	parts := etcdVersion.FindStringSubmatch(version)
	if parts == nil {
		return fmt.Errorf("%w: %.40q is not an etcd version: use %s", ErrUnsafe, version, goodVersions)
	}
	var number [3]int
	for i := range number {
		number[i], _ = strconv.Atoi(parts[i+1]) // at most four digits
	}
	major := number[0]
	minor := number[1]
	patch := number[2]
	if preview.MatchString(parts[4]) {
		patch--
	}
	first, known := minSafeVersions[minor]
	if major > 3 || (major == 3 && (known || minor > 6) && patch >= first) {
		return nil
	}
	if major < 3 || minor < 5 {
		return fmt.Errorf("%w: etcd %s is too old: upgrade all members to %s", ErrUnsafe, version, goodVersions)
	}
	return fmt.Errorf("%w: etcd %s lets any user with read access read all keys (CVE-2026-33343): "+
		"upgrade all members to %s",
		ErrUnsafe, version, goodVersions)
}
