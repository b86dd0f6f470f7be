package nodeagent

import (
	"os"
	"runtime"
	"runtime/debug"
	"strconv"

	"fermata/internal/softlimit"
	"fermata/internal/tether"
)

// frugalGC lets the heap grow by a quarter between collections, instead of doubling. It consists mostly of buffers and
// hashes, in which the collector has nothing to follow.
const frugalGC = 25

// setUpProcess applies the settings that concern the whole process, and all that it starts.
func (c *Config) setUpProcess() {
	tether.Set(c.Mortal)
	if c.Mortal || os.Geteuid() != 0 { // root's service has limits that are meant for it
		softlimit.Lift()
	}
	if c.Mortal { // its memory counts against its job
		debug.SetGCPercent(frugalGC)
		// These are for the helpers, whose small heaps would be collected too often at frugalGC.
		_ = os.Setenv("GOGC", strconv.Itoa(2*frugalGC)) // fails only for a zero byte
		_ = os.Setenv("GOMAXPROCS", strconv.Itoa(runtime.GOMAXPROCS(0)))
	}
}
