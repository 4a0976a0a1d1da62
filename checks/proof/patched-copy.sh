# Sourced by model-table and sim-table: makes a copy of the last commit in $tree. With $check set it sees whether each
# of $patches applies to it and whether the crates that it changes compile, and exits. $name is the folder of the copy.

export CARGO_TERM_COLOR=never CARGO_INCREMENTAL=1
target=${CARGO_TARGET_DIR:-$PWD/target}
scratch=$target/$name
# What is built of a broken product must never pass for the real thing; what is only looked at shares what was compiled of other people's crates.
[[ $check ]] && export CARGO_TARGET_DIR=$target || export CARGO_TARGET_DIR=$scratch
# The copy has a fixed path, so that its build can be reused.
tree=$scratch/tree
mkdir -p "$scratch"
exec 9>"$scratch/lock"
flock 9 # One run at a time: they share the copy.
output=$(mktemp)
git worktree remove --force "$tree" 2>/dev/null || rm -rf "$tree"
git worktree add --quiet --force --force --detach "$tree" HEAD
trap 'git worktree remove --force "$tree"; rm -f "$output"' EXIT

# Not merged: what is in the sources must be what the patch was made against.
apply() { git -C "$tree" apply "${@/#/$PWD/}" 2>"$output"; }
packages() { sed -nE 's|^\+\+\+ b/crates/([^/]+)/.*|--package=quorate-\1|p' "$@" | sed 's/quorate-quorate$/quorate/' | sort -u; }
compiles() { packages "$@" | (cd "$tree" && xargs cargo check --quiet --locked --all-features 2>"$output"); }
try_together() { # try_together PATCH…: whether they apply and compile
    local status=0
    apply "$@" && compiles "$@" || status=$?
    git -C "$tree" reset --quiet --hard
    return "$status"
}
if [[ $check ]]; then
    bad=0 rest=("${patches[@]}")
    while ((${#rest[@]})); do
        # Compiling takes the time, so patches of different files of the same packages are checked together.
        together=() later=() touched=
        for patch in "${rest[@]}"; do
            files=$(sed -n 's/^+++ b\///p' "$patch")
            if [[ $(packages "$patch") != "$(packages "${rest[0]}")" ]] || grep -qxFf <(echo "$files") <<<"$touched"; then
                later+=("$patch")
            else
                together+=("$patch") touched+=$files$'\n'
            fi
        done
        rest=("${later[@]}")
        try_together "${together[@]}" && continue
        for patch in "${together[@]}"; do
            try_together "$patch" && continue
            cat "$output"
            echo "$patch no longer applies, or does not compile"
            bad=$((bad + 1))
        done
    done
    echo "$((${#patches[@]} - bad)) of ${#patches[@]} patches apply and compile"
    exit $((bad > 0))
fi
