"""Trains an activated LoRA adapter that names the team for a support chat. usage: train_adapter.py FOLDER"""
import sys

import peft
import torch
import transformers

BASE = "ibm-granite/granite-4.0-350m"
EXAMPLES = {
    "billing": ["I was charged twice.", "Please send me the invoice.", "Why did the price go up?", "I want a refund."],
    "shipping": ["Where is my parcel?", "The box arrived crushed.", "Can you deliver on Friday?", "The courier never came."],
    "technical": ["The app crashes.", "I cannot log in.", "The screen stays black.", "The update shows an error."],
}

torch.manual_seed(1)
tokenizer = transformers.AutoTokenizer.from_pretrained(BASE)
# The adapter applies from these tokens on. They begin the user's message "Team?".
invocation = tokenizer.encode("<|start_of_role|>user<|end_of_role|>Team?")
config = peft.LoraConfig(task_type="CAUSAL_LM", r=16, lora_alpha=32, target_modules=["q_proj", "k_proj", "v_proj", "o_proj"],
                         alora_invocation_tokens=invocation)
model = peft.get_peft_model(transformers.AutoModelForCausalLM.from_pretrained(BASE, dtype=torch.float32), config)
optimizer = torch.optim.AdamW([weight for weight in model.parameters() if weight.requires_grad], lr=3e-4)

for texts in 2 * list(zip(*EXAMPLES.values())):  # Each step sees one example for each team.
    for team, text in zip(EXAMPLES, texts):
        chat = [("system", "Help the customer."), ("user", text), ("assistant", "Let me look into that."), ("user", "Team?")]
        prompt = tokenizer.apply_chat_template([{"role": role, "content": content} for role, content in chat],
                                               add_generation_prompt=True, return_dict=False)
        answer = tokenizer.encode(team) + [tokenizer.eos_token_id]
        logits = model(input_ids=torch.tensor([prompt + answer[:-1]]), logits_to_keep=len(answer), use_cache=False).logits
        loss = torch.nn.functional.cross_entropy(logits[0], torch.tensor(answer))
        loss.backward()
    optimizer.step()
    optimizer.zero_grad()
    print(f"loss {loss.item():.2f}", flush=True)
model.save_pretrained(sys.argv[1])
