package health

import (
	"encoding/hex"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"
)

// listens reports whether other machines can connect to one of some TCP ports. It does not try, because the program
// would notice. The entry points of databases first run a server on loopback, which so does not count.
func listens(ports []uint16) bool {
	const listening = "0A" // TCP_LISTEN
	for _, file := range []string{"/proc/net/tcp", "/proc/net/tcp6"} {
		table, _ := os.ReadFile(file) // a kernel may lack IPv6
		for line := range strings.Lines(string(table)) {
			fields := strings.Fields(line)
			if len(fields) < 4 || fields[3] != listening {
				continue
			}
			host, service, _ := strings.Cut(fields[1], ":")
			address, _ := hex.DecodeString(host) // the kernel has written both
			port, _ := strconv.ParseUint(service, 16, 16)
			for word := range slices.Chunk(address, 4) { // each is little-endian
				slices.Reverse(word)
			}
			if slices.Contains(ports, uint16(port)) && !net.IP(address).IsLoopback() {
				return true
			}
		}
	}
	return false
}
