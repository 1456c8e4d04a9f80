// Package version is the one source of Causeway's version. It needs no git tag.
package version

import (
	"errors"
	"fmt"

	"golang.org/x/mod/semver"
)

// Number is the release that this source is, or leads to.
const Number = "0.7.0"

// Previous is the release before Number. It is the oldest that this one works with,
// and the one to which a rollback returns.
const Previous = "0.6.0"

// After reports whether a is a later version than b.
func After(a, b string) bool { return semver.Compare("v"+a, "v"+b) > 0 }

// IsPrevious reports whether v is any build or patch of [Previous].
func IsPrevious(v string) bool { return semver.MajorMinor("v"+v) == semver.MajorMinor("v"+Previous) }

// IsSupported reports whether a program of version v works with this one. Development
// builds count as their release. Early releases report no version, so "" is too old.
func IsSupported(v string) bool {
	return semver.Compare(semver.MajorMinor("v"+v), semver.MajorMinor("v"+Previous)) >= 0
}

// ErrUnsupported matches the errors of [Check].
var ErrUnsupported = errors.New("unsupported version")

// Check returns an error that names the version to install first, unless v is
// supported. The subject is what runs v, such as "cluster east".
func Check(subject, v string) error {
	if IsSupported(v) {
		return nil
	}

	runs := "a version before " + Previous
	if semver.IsValid("v" + v) {
		runs = v
	}
	return fmt.Errorf("%w: %s runs %s, which does not work with %s: install %s there first",
		ErrUnsupported, subject, runs, Number, Previous)
}

// Development is the version of every build but a release's.
const Development = Number + "-dev"

// ReleaseFlags are the linker flags that make a build the release.
const ReleaseFlags = "-X causeway/internal/version.release=true"

var release string

// IsRelease reports whether this binary was built with [ReleaseFlags].
func IsRelease() bool { return release != "" }

// Current returns this binary's version.
func Current() string {
	if IsRelease() {
		return Number
	}
	return Development
}

// ImageTag returns the tag of the image that matches this binary.
func ImageTag() string {
	if IsRelease() {
		return "v" + Number
	}
	return "dev"
}
