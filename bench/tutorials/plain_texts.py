"""Fine-tune MiniLM with LoRA on the pooled texts, with transformers and peft."""

import csv
from pathlib import Path

import torch
from peft import LoraConfig, get_peft_model
from transformers import AutoModelForSequenceClassification, AutoTokenizer, DataCollatorWithPadding

from bench.tutorials.plain_loop import fine_tune

MODEL = "sentence-transformers/all-MiniLM-L6-v2"

torch.manual_seed(0)
rows = list(csv.DictReader(Path("packages.csv").read_text(encoding="utf-8").splitlines()))
classes = sorted({row["section"] for row in rows})
tokenizer = AutoTokenizer.from_pretrained(MODEL)
dataset = [{**tokenizer(row["description"], truncation=True), "label": classes.index(row["section"])} for row in rows]
model = AutoModelForSequenceClassification.from_pretrained(MODEL, id2label=dict(enumerate(classes)))
model = get_peft_model(model, LoraConfig(task_type="SEQ_CLS", r=8, lora_alpha=16, target_modules="all-linear"))
fine_tune(model, dataset, DataCollatorWithPadding(tokenizer), learning_rate=1e-3)
tokenizer.save_pretrained("plain")
