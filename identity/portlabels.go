package identity

import (
	"strconv"
	"strings"
)

// PortLabels is the prefix of the labels for named ports. Values have the form "TCP-8080";
// several are joined by "_".
const PortLabels = "port.causeway.io/"

// NamedPorts returns the numbers that the value of such a label has for a protocol.
func NamedPorts(value, protocol string) (numbers []uint16) {
	for one := range strings.SplitSeq(value, "_") {
		name, digits, _ := strings.Cut(one, "-")
		if n, err := strconv.ParseUint(digits, 10, 16); err == nil && name == protocol {
			numbers = append(numbers, uint16(n))
		}
	}
	return numbers
}
