# Makes the chain once: waits for the public keys of four validators and the first trainer, writes a genesis with them,
# and signs an invitation for everybody who comes later. No secret key but the operator's is ever here.
set -eu
if [ -e /chain/sealed ]; then
    echo "the chain is there already"
    exit 0
fi
flobc() { python -m flobc.cli.main "$@"; }
rm -rf /chain/making # what an interrupted attempt left
[ -e /data/operator ] || flobc ops member keygen --quiet /data/operator >/data/operator.pub
for node in validator-0 validator-1 validator-2 validator-3 trainer-0; do
    until [ -e "/chain/public/$node" ]; do sleep 0.2; done
done
python /compose/genesis.py "$TASK" /data/operator.pub /chain/public /chain/making
flobc ops member invite --quiet --genesis /chain/making --key /data/operator --max-uses 1000 --until-height 1000000000 \
    --out /chain/making/invitation
mv /chain/making /chain/sealed # at once: nobody sees half of it
