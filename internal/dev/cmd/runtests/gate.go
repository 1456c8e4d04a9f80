package main

import "slices"

// gate has the release areas that every release must pass, with the minutes that each
// takes on two CPUs. They cover what users meet first, and what breaks a running mesh.
// The other areas are the extended tier, which runs for the changes that affect it.
var gate = map[string]int{
	"nodes": 55, "matrix": 60, "upgrade": 25, "mesh": 55, "store": 19, "datapath": 26, "clsact": 9, "l7": 10, "clients": 6,
	"policy": 34, "gateway": 15, "kubernetes": 6, "controlplane": 4, "conformance": 5, "testbed": 4, "large": 1,
	"modules": 2, "portable": 15,
}

// expandGroups replaces the names gate and extended with their areas.
func expandGroups(names []string) []string {
	var areas []string
	for _, name := range names {
		if name != "gate" && name != "extended" {
			areas = append(areas, name)
			continue
		}
		areas = append(areas, slices.DeleteFunc(areaNames(), func(area string) bool {
			return (gate[area] > 0) != (name == "gate")
		})...)
	}
	return areas
}
