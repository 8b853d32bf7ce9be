package templates

import (
	"reflect"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestExpensiveRegularExpressionsAreChargedInAdvance(t *testing.T) {
	charge := func(pattern string, textBytes int) error {
		budget := &costBudget{time: expansionTime, bytes: expansionBytes}
		return budget.chargeCall("reReplaceAll", []reflect.Value{
			reflect.ValueOf(pattern), reflect.ValueOf(""), reflect.ValueOf(strings.Repeat("a", textBytes)),
		})
	}
	require.NoError(t, charge(`(.*):\d+`, 4096))
	require.NoError(t, charge(`\n`, maxText))
	require.Error(t, charge("a*b|a", maxText))
	require.Error(t, charge("(?i)["+strings.Repeat("B-\U0001E942", 160)+"]", 1))
}
