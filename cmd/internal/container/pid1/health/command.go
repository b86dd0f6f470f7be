package health

import (
	"encoding/json"
	"fmt"
	"net"
	"os"
	"strconv"
	"strings"
	"time"

	"fermata/cmd/internal/container/plan"
	"fermata/protocol/text"
)

// socket gives a Report to each who connects. So the check runs as the program's user, whoever asks.
const socket = plan.Dir + "/health"

// Report is the answer to plan.HealthArgument.
type Report struct {
	Status    int // such as plan.HealthGood
	Reason    string
	Detail    string // why the check has failed; it gets a line of its own, because it quotes the check
	Unchecked bool   // the program runs, and that is all that is known
	Completed bool   // it has ended for good with status 0
}

// Serve answers in the background, for ever.
func Serve(examine func() Report) error {
	l, err := net.Listen("unix", socket)
	if err != nil {
		return err
	}
	go func() {
		for {
			conn, err := l.Accept()
			if err != nil { // for lack of memory or descriptors
				time.Sleep(time.Second)
				continue
			}
			_, _ = json.NewEncoder(conn).Encode(examine()), conn.Close() // the caller may have gone
		}
	}()
	return os.Chmod(socket, 0o666)
}

// Main is the subcommand plan.HealthArgument.
func Main(args []string) (status int) {
	r, err := ask(args)
	if err != nil {
		r = Report{Status: plan.HealthNotYet, Reason: err.Error()}
	}
	if fmt.Println(text.Shown(r.Reason)); r.Detail != "" {
		fmt.Println(text.Shown(strings.Join(strings.Fields(r.Detail), " ")))
	}
	return r.Status
}

func ask(args []string) (r Report, _ error) {
	var ports []uint16
	for _, arg := range args {
		port, err := strconv.ParseUint(arg, 10, 16)
		if err != nil {
			return r, fmt.Errorf("%q is no port", arg)
		}
		ports = append(ports, uint16(port))
	}
	conn, err := net.Dial("unix", socket)
	if err == nil {
		err = json.NewDecoder(conn).Decode(&r)
		_ = conn.Close() // only read
	}
	if err != nil {
		return r, fmt.Errorf("ask the init: %w", err)
	}
	if r.Completed && len(ports) > 0 {
		r = Report{Status: plan.HealthFailed, Reason: r.Reason + ", so nothing serves port " + strings.Join(args, " or ")}
	} else if r.Unchecked && len(ports) > 0 && !listens(ports) {
		r = Report{Status: plan.HealthNoPort, Reason: "nothing listens on port " + strings.Join(args, " or ")}
	}
	return r, nil
}
