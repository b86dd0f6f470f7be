// Command fermata checkpoints and restarts virtual clusters. This one binary holds
// the operator's commands and the daemons that they talk to.
package main

import (
	"os"

	"fermata/cmd/internal/app"
	"fermata/internal/counters"
)

func main() {
	counters.Keep()
	os.Exit(app.Main(run, os.Args[1:], os.Stdout, os.Stderr))
}
