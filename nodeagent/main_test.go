package nodeagent

import (
	"testing"
	"time"

	"fermata/nodeagent/nodeagenttest"
)

// stepBudget limits each wait of a test.
const stepBudget = 30 * time.Second

func TestMain(m *testing.M) { nodeagenttest.Main(m) }
