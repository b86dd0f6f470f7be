package result

import (
	"errors"
	"fmt"
	"os"
	"strings"
)

// readProcessor returns the model of this machine's processor.
func readProcessor() (string, error) {
	info, err := os.ReadFile("/proc/cpuinfo")
	if err != nil {
		return "", fmt.Errorf("read the processor model: %w", err)
	}
	return processorModel(string(info))
}

// processorModel returns the first model in the text of /proc/cpuinfo. Hypervisors often give it a
// generic name, so the numbers of its family and model follow.
func processorModel(info string) (string, error) {
	first, _, _ := strings.Cut(info, "\n\n")
	fields := map[string]string{}
	for line := range strings.Lines(first) {
		key, value, _ := strings.Cut(line, ":")
		fields[strings.TrimSpace(key)] = strings.Join(strings.Fields(value), " ")
	}
	if fields["model name"] == "" {
		return "", errors.New("read the processor model: /proc/cpuinfo has no model name")
	}
	return fmt.Sprintf("%s, %s/%s", fields["model name"], fields["cpu family"], fields["model"]), nil
}

func hasKVM() bool {
	_, err := os.Stat("/dev/kvm")
	return err == nil
}
