package guestagent

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"net"
	"testing"
	"testing/synctest"
	"time"
)

// serveClock is a guest agent whose requests and answers each take lag. It notes in offset how far its clock is ahead.
func serveClock(conn net.Conn, lag time.Duration, offset *time.Duration) error {
	for lines := bufio.NewScanner(conn); lines.Scan(); {
		var request struct {
			Execute   string
			Arguments struct{ ID, Time int64 }
		}
		if err := json.Unmarshal(bytes.TrimLeft(lines.Bytes(), "\xff"), &request); err != nil {
			return err
		}
		<-time.After(lag)
		answer := `{"return":{}}`
		switch request.Execute {
		case "guest-sync-delimited":
			answer = fmt.Sprintf("\xff{\"return\":%d}", request.Arguments.ID)
		case "guest-get-time":
			answer = fmt.Sprintf(`{"return":%d}`, time.Now().Add(*offset).UnixNano())
		case "guest-set-time":
			*offset = time.Until(time.Unix(0, request.Arguments.Time))
		}
		<-time.After(lag)
		if _, err := fmt.Fprintln(conn, answer); err != nil {
			return err
		}
	}
	return nil
}

func TestStepClock_StartsFromTheClockOfTheGuest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		offset, served := -time.Hour, make(chan error)
		ours, theirs := net.Pipe()
		go func() { served <- serveClock(theirs, time.Second, &offset) }()
		agent := Agent(func(context.Context) (net.Conn, error) { return ours, nil })
		if err := agent.StepClock(t.Context(), -time.Minute); err != nil {
			t.Error(err)
		}
		if err := <-served; err != nil || offset != -time.Hour-time.Minute {
			t.Errorf("the guest's clock is ahead by %s (%v), want -1h1m", offset, err)
		}
	})
}
