package main

import "slices"

// gate has the release areas that every release must pass, with the minutes that a run of
// each took on two CPUs that it shared with another run. They cover what users meet
// first, and what breaks a running mesh. The other areas are the extended tier, which runs
// for the changes that affect it.
var gate = map[string]int{
	"nodes": 46, "matrix": 27, "upgrade": untimed, "mesh": 36, "store": 11, "datapath": 33, "clsact": 31, "l7": 7, "clients": 9,
	"policy": 21, "gateway": 23, "kubernetes": 5, "controlplane": 5, "conformance": 5, "testbed": 4, "large": 3,
	"modules": 2, "portable": 13,
}

// untimed is the duration of an area that has never run as a whole.
const untimed = 0

// expandGroups replaces the names gate and extended with their areas.
func expandGroups(names []string) []string {
	var areas []string
	for _, name := range names {
		if name != "gate" && name != "extended" {
			areas = append(areas, name)
			continue
		}
		areas = append(areas, slices.DeleteFunc(areaNames(), func(area string) bool {
			_, inGate := gate[area]
			return inGate != (name == "gate")
		})...)
	}
	return areas
}
