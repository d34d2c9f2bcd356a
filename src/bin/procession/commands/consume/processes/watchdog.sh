# shellcheck shell=sh
# Reads lines of a slot and its group leader, if any. The input ends with the consumer; then it kills the groups.
# There is no grace period, because another member may start their records at once.
trap '' HUP INT QUIT TERM

# Also follows the children that have left the group, where /proc lists them. Parents come first, so that a script
# does not continue after its child was killed.
add() {
    targets="$targets -$1 $1"
    for list in /proc/"$1"/task/*/children; do
        children=
        read -r children <"$list"
        for child in $children; do add "$child"; done
    done
}

slots=0
targets=
while read -r slot leader; do
    eval "leader$slot=$leader"
    [ "$slot" -lt "$slots" ] || slots=$((slot + 1))
done
while [ "$slots" -gt 0 ]; do
    slots=$((slots - 1))
    eval "leader=\$leader$slots"
    [ -z "$leader" ] || add "$leader"
done
for target in $targets; do kill -s KILL -- "$target"; done
