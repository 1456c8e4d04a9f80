package migrate

import (
	"cmp"
	"strings"

	"k8s.io/apimachinery/pkg/util/version"
)

// parseVersion returns nil for a range that has several minor releases.
func parseVersion(text string) *version.Version {
	v, _ := version.ParseGeneric(strings.TrimLeft(text, "~="))
	return v
}

func (c *check) olderThan(minor uint) bool {
	return c.version != nil && c.version.LessThan(version.MajorMinor(1, minor))
}

// findVersion takes the older of the chart's and the image's, unless the user has given one.
func (c *check) findVersion() {
	if c.version != nil {
		return
	}

	image := c.cilium.Get("image.repository") + ":" + c.cilium.Get("image.tag")
	image = cmp.Or(c.agentImage, c.cilium.Get("image.override"), image)
	image, _, _ = strings.Cut(image, "@")
	colon := max(0, strings.LastIndex(image, ":"))
	repository := image[:colon]
	tag := parseVersion(strings.TrimPrefix(image[colon:], ":"))

	// Vendors number their builds as they like, so an old tag counts only for Cilium's own
	// image. Before 1.9, the chart had no such values.
	oldest := version.MajorMinor(1, 14)
	if repository == "" || strings.HasSuffix(repository, "cilium/cilium") {
		oldest = version.MajorMinor(1, 9)
	}
	isCiliums := func(v, oldest *version.Version) bool { return v != nil && v.Major() == 1 && v.AtLeast(oldest) }

	if isCiliums(c.chartVersion, version.MajorMinor(1, 9)) {
		c.version = c.chartVersion
	}
	switch {
	case isCiliums(tag, oldest) && (c.version == nil || tag.LessThan(c.version)):
		c.version = tag
	case c.version == nil && tag != nil:
		c.Notes = append(c.Notes, "The image "+strings.TrimPrefix(image, ":")+" does not tell Cilium's version: pass --cilium-version")
	case c.version == nil && c.hasValues:
		c.Notes = append(c.Notes, "Cilium's version is not in the input, and is taken to be supported and tested: pass --cilium-version")
	}
}
